//! `etcdserverpb.Auth`: users, roles, and signing in.
//!
//! Everything but the password is decided by the keyspace's state machine ([`crate::mvcc::auth`]).

use std::pin::Pin;

use bytes::Bytes;
use tonic::{Code, Request, Response, Status};

use super::audited_change::AuditedChange;
use super::lease::wait_until_ready;
use crate::auth::tokens::{COSTS, NO_HASH, hash, imported, is_right, proof_of, sign};
use crate::keyspace::handle::mismatched;
use crate::keyspace::validate::check_permission;
use crate::messages::etcdserverpb::auth_server::Auth;
use crate::messages::etcdserverpb::*;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Access, AddUser, AskCredentials, ChangePassword, EnableAuth};
use crate::routing::keyspaces::Keyspaces;

/// The name under which a token of the admin interface is given as a password: `etcdctl` can send one in no other way.
pub(crate) const ADMIN_USER: &str = "polyraft-admin";
const SECRET_BYTES: usize = 32;

/// The Auth service.
pub(crate) struct AuthService(pub Keyspaces);

impl AuthService {
    /// Carries out a change, and returns its header.
    async fn change<T>(
        &self,
        request: &Request<T>,
        command: CommandKind,
    ) -> Result<Option<ResponseHeader>, Status> {
        let keyspace = self.0.pick(request).await?;
        wait_until_ready(&self.0).await?;
        let audit = AuditedChange::of(&self.0, request, &keyspace, &command);
        let stays_on = self.0.are_closed() && matches!(command, CommandKind::DisableAuth(_));
        // A task of its own: a change has its line also if its client leaves.
        let change = tokio::spawn(async move {
            let outcome = match stays_on {
                true => Err(Status::failed_precondition(
                    "polyraft: authentication stays on, because server.root_hash_file is set",
                )),
                false => keyspace.propose(command).await,
            };
            audit.note(outcome.as_ref().err()).await;
            match outcome? {
                (AnswerKind::Done(header), term) => Ok(keyspace.header_in(Some(header), term)),
                _ => Err(mismatched()),
            }
        });
        change.await.map_err(|_| crate::limits::statuses::stopped())?
    }

    /// Answers a question about users and roles.
    async fn ask<T>(
        &self,
        request: &Request<T>,
        query: QueryKind,
    ) -> Result<(AnswerKind, Option<ResponseHeader>), Status> {
        let keyspace = self.0.pick(request).await?;
        let answer = keyspace.read(query, false).await?;
        let header = match &answer {
            AnswerKind::User(answer) => answer.header,
            AnswerKind::Users(answer) => answer.header,
            AnswerKind::Role(answer) => answer.header,
            AnswerKind::Roles(answer) => answer.header,
            _ => None,
        };
        Ok((answer, keyspace.header(header)))
    }

    /// What is stored of a password, which is hashed in the turn of the request's keyspace, or of the client's own hash.
    /// `change` is what it is for.
    async fn hashed<T>(
        &self,
        request: &Request<T>,
        change: CommandKind,
        password: String,
        hashed: &str,
    ) -> Result<Bytes, Status> {
        let keyspace = self.0.pick(request).await?;
        if let Err(refusal) = keyspace.require_root(true).await {
            AuditedChange::of(&self.0, request, &keyspace, &change).note(Some(&refusal)).await;
            return Err(refusal);
        }
        if password.is_empty() && !hashed.is_empty() {
            return imported(hashed).ok_or_else(|| {
                let (least, most) = COSTS.into_inner();
                Status::invalid_argument(format!(
                    "polyraft: hashedPassword must be a bcrypt hash of cost {least} to {most}, in base64"
                ))
            });
        }
        self.0.commons.passwords.run(keyspace.group().id(), move || hash(&password)).await
    }

    /// The token for a name and a password.
    async fn sign_in(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<AuthenticateResponse, Status> {
        let (keyspace, is_routed) = self.0.pick_for(&request, &request.get_ref().name).await?;
        let AuthenticateRequest { name, password } = request.into_inner();
        let (id, commons) = (keyspace.group().id(), &self.0.commons);
        let end = commons.now_s() + commons.bounds.token_lifetime.as_secs() + 1;
        let asked = QueryKind::Credentials(AskCredentials { name: name.clone() });
        let token = match keyspace.read(asked, false).await {
            Ok(AnswerKind::Credentials(known)) => {
                let signed = commons.passwords.run(id, move || {
                    let is_right = is_right(&password, &known.password);
                    is_right.then(|| sign(&name, end, &known.password, &known.secret))
                });
                let why = "etcdserver: authentication failed, invalid user ID or password";
                let token = signed.await?.ok_or_else(|| Status::invalid_argument(why))?;
                proof_of(&token).iter().for_each(|proof| commons.tokens.add(id, proof, end));
                token
            }
            Ok(_) => return Err(mismatched()),
            // Authentication is off. A client that learns so goes on without a token, and would reach `default`. This one
            // names the user and proves nothing.
            Err(status) if is_routed && status.code() == Code::FailedPrecondition => {
                sign(&name, 0, &[], &[])
            }
            Err(status) => return Err(status),
        };
        let header = keyspace.header(Some(keyspace.position(true).await?));
        Ok(AuthenticateResponse { header, token })
    }
}

/// What an `async` method of a service returns once its attribute has expanded, which macros within are too late
/// for.
type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

/// Changes that the state machine takes as they are asked for.
macro_rules! changes {
    ($($method:ident: $request:ident => $response:ident by $command:ident;)*) => {
        $(fn $method<'s, 'a>(&'s self, request: Request<$request>) -> Answer<'a, $response>
        where
            's: 'a,
            Self: 'a,
        {
            Box::pin(async move {
                let command = CommandKind::$command(request.get_ref().clone());
                let header = self.change(&request, command).await?;
                Ok(Response::new($response { header }))
            })
        })*
    };
}

/// Questions that it answers.
macro_rules! questions {
    ($($method:ident: $request:ident => $response:ident by $query:ident;)*) => {
        $(fn $method<'s, 'a>(&'s self, request: Request<$request>) -> Answer<'a, $response>
        where
            's: 'a,
            Self: 'a,
        {
            Box::pin(async move {
                match self.ask(&request, QueryKind::$query(request.get_ref().clone())).await? {
                    (AnswerKind::$query(answer), header) => {
                        Ok(Response::new($response { header, ..answer }))
                    }
                    _ => Err(mismatched()),
                }
            })
        })*
    };
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<AuthEnableRequest>,
    ) -> Result<Response<AuthEnableResponse>, Status> {
        let secret: [u8; SECRET_BYTES] = rand::random();
        let secret = Bytes::copy_from_slice(&secret);
        let header = self.change(&request, CommandKind::EnableAuth(EnableAuth { secret })).await?;
        Ok(Response::new(AuthEnableResponse { header }))
    }

    async fn authenticate(
        &self,
        request: Request<AuthenticateRequest>,
    ) -> Result<Response<AuthenticateResponse>, Status> {
        let AuthenticateRequest { name, password } = request.get_ref();
        let operators = self.0.operators().filter(|_| name == ADMIN_USER);
        if operators.is_some_and(|operators| operators.access.role_of_token(password).is_some()) {
            let header = Some(ResponseHeader::default());
            return Ok(Response::new(AuthenticateResponse { header, token: password.clone() }));
        }
        self.sign_in(request).await.map(Response::new)
    }

    async fn auth_status(
        &self,
        request: Request<AuthStatusRequest>,
    ) -> Result<Response<AuthStatusResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let status = keyspace.auth_status(Access::Open, false).await?;
        Ok(Response::new(AuthStatusResponse { header: keyspace.header(status.header), ..status }))
    }

    async fn user_add(
        &self,
        request: Request<AuthUserAddRequest>,
    ) -> Result<Response<AuthUserAddResponse>, Status> {
        let AuthUserAddRequest { name, password, options, hashed_password } =
            request.get_ref().clone();
        let has_none = options.is_some_and(|options| options.no_password);
        let command = |password| CommandKind::AddUser(AddUser { name: name.clone(), password });
        let password = match has_none {
            true => Bytes::new(),
            false => {
                self.hashed(&request, command(Bytes::new()), password, &hashed_password).await?
            }
        };
        let header = self.change(&request, command(password)).await?;
        Ok(Response::new(AuthUserAddResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> Result<Response<AuthUserChangePasswordResponse>, Status> {
        let AuthUserChangePasswordRequest { name, password, hashed_password } =
            request.get_ref().clone();
        let command =
            |password| CommandKind::ChangePassword(ChangePassword { name: name.clone(), password });
        let password = match password.is_empty() && hashed_password.is_empty() {
            // As in etcd, the user cannot sign in until the next change.
            true => NO_HASH.into(),
            false => {
                self.hashed(&request, command(Bytes::new()), password, &hashed_password).await?
            }
        };
        let header = self.change(&request, command(password)).await?;
        Ok(Response::new(AuthUserChangePasswordResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<AuthRoleGrantPermissionResponse>, Status> {
        let grant = request.get_ref().clone();
        grant.perm.as_ref().map_or(Ok(()), check_permission)?;
        let header = self.change(&request, CommandKind::GrantPermission(grant)).await?;
        Ok(Response::new(AuthRoleGrantPermissionResponse { header }))
    }

    changes! {
        auth_disable: AuthDisableRequest => AuthDisableResponse by DisableAuth;
        user_delete: AuthUserDeleteRequest => AuthUserDeleteResponse by DeleteUser;
        user_grant_role: AuthUserGrantRoleRequest => AuthUserGrantRoleResponse by GrantRole;
        user_revoke_role: AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse by RevokeRole;
        role_add: AuthRoleAddRequest => AuthRoleAddResponse by AddRole;
        role_delete: AuthRoleDeleteRequest => AuthRoleDeleteResponse by DeleteRole;
        role_revoke_permission:
            AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse by RevokePermission;
    }

    questions! {
        user_get: AuthUserGetRequest => AuthUserGetResponse by User;
        user_list: AuthUserListRequest => AuthUserListResponse by Users;
        role_get: AuthRoleGetRequest => AuthRoleGetResponse by Role;
        role_list: AuthRoleListRequest => AuthRoleListResponse by Roles;
    }
}
