//! `etcdserverpb.Auth`: users, roles, and signing in.
//!
//! Everything but the password is decided by the keyspace's state machine ([`crate::mvcc::auth`]).

use std::pin::Pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tonic::{Request, Response, Status};

use super::keyspaces::{Keyspaces, mismatched};
use super::lease::wait_until_ready;
use super::validate::check_permission;
use crate::mvcc::auth::{hash, is_right, sign};
use crate::proto::etcdserverpb::auth_server::Auth;
use crate::proto::etcdserverpb::*;
use crate::proto::keyspace::answer::Kind as AnswerKind;
use crate::proto::keyspace::command::Kind as CommandKind;
use crate::proto::keyspace::query::Kind as QueryKind;
use crate::proto::keyspace::{AddUser, AskCredentials, ChangePassword, EnableAuth};

/// How long a token is valid. etcd's clients sign in again by themselves.
const TOKEN_LIFETIME: Duration = Duration::from_secs(30 * 60);
const SECRET_BYTES: usize = 32;

/// The Auth service.
pub(super) struct AuthService(pub Keyspaces);

impl AuthService {
    /// Carries out a change, and returns its header.
    async fn change<T>(
        &self,
        request: &Request<T>,
        command: CommandKind,
    ) -> Result<Option<ResponseHeader>, Status> {
        let keyspace = self.0.pick(request).await?;
        wait_until_ready(&self.0).await?;
        match keyspace.propose(command).await? {
            (AnswerKind::Done(header), term) => Ok(keyspace.header_in(Some(header), term)),
            _ => Err(mismatched()),
        }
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
            AnswerKind::AuthStatus(answer) => answer.header,
            AnswerKind::User(answer) => answer.header,
            AnswerKind::Users(answer) => answer.header,
            AnswerKind::Role(answer) => answer.header,
            AnswerKind::Roles(answer) => answer.header,
            _ => None,
        };
        Ok((answer, keyspace.header(header)))
    }

    /// Hashes a password, in the turn of the request's keyspace.
    async fn hashed<T>(&self, request: &Request<T>, password: String) -> Result<Bytes, Status> {
        let keyspace = self.0.pick(request).await?;
        self.0.commons.passwords.run(keyspace.group().id(), move || hash(&password)).await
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
        let keyspace = self.0.pick_for(&request, || Some(request.get_ref().name.clone())).await?;
        let AuthenticateRequest { name, password } = request.into_inner();
        let asked = QueryKind::Credentials(AskCredentials { name: name.clone() });
        let AnswerKind::Credentials(known) = keyspace.read(asked, false).await? else {
            return Err(mismatched());
        };
        let end = SystemTime::now() + TOKEN_LIFETIME;
        let end = end.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let signed = self.0.commons.passwords.run(keyspace.group().id(), move || {
            let is_right = is_right(&password, &known.password);
            is_right.then(|| sign(&name, end, &known.password, &known.secret))
        });
        let token = signed.await?.ok_or_else(|| {
            let why = "etcdserver: authentication failed, invalid user ID or password";
            Status::invalid_argument(why)
        })?;
        let header = keyspace.header(Some(keyspace.position(true).await?));
        Ok(Response::new(AuthenticateResponse { header, token }))
    }

    async fn user_add(
        &self,
        request: Request<AuthUserAddRequest>,
    ) -> Result<Response<AuthUserAddResponse>, Status> {
        let AuthUserAddRequest { name, password, options } = request.get_ref().clone();
        let has_none = options.is_some_and(|options| options.no_password);
        let password =
            if has_none { Bytes::new() } else { self.hashed(&request, password).await? };
        let command = CommandKind::AddUser(AddUser { name, password });
        let header = self.change(&request, command).await?;
        Ok(Response::new(AuthUserAddResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> Result<Response<AuthUserChangePasswordResponse>, Status> {
        let AuthUserChangePasswordRequest { name, password } = request.get_ref().clone();
        let password = self.hashed(&request, password).await?;
        let command = CommandKind::ChangePassword(ChangePassword { name, password });
        let header = self.change(&request, command).await?;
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
        auth_status: AuthStatusRequest => AuthStatusResponse by AuthStatus;
        user_get: AuthUserGetRequest => AuthUserGetResponse by User;
        user_list: AuthUserListRequest => AuthUserListResponse by Users;
        role_get: AuthRoleGetRequest => AuthRoleGetResponse by Role;
        role_list: AuthRoleListRequest => AuthRoleListResponse by Roles;
    }
}
