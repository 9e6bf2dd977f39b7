//! A server of etcd's API, and its answers as text without what differs between any two clusters.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use polyraft_server::messages::etcdserverpb::auth_client::AuthClient;
use polyraft_server::messages::etcdserverpb::kv_client::KvClient;
use polyraft_server::messages::etcdserverpb::lease_client::LeaseClient;
use polyraft_server::messages::etcdserverpb::watch_client::WatchClient;
use polyraft_server::messages::etcdserverpb::*;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::asks::{Ask, PASSWORD};
use super::gateway::Gateway;

/// Numbers that two clusters choose for themselves; only whether there is one is compared.
const OWN: [&str; 5] = ["cluster_id: ", "member_id: ", "raft_term: ", " ttl: ", "granted_ttl: "];

/// A stream of one message.
struct Once<T>(Option<T>);

impl<T: Unpin> Stream for Once<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<T>> {
        Poll::Ready(self.0.take())
    }
}

/// One of the two.
pub struct Server {
    port: u16,
    channel: Channel,
    /// Of users that have signed in.
    tokens: BTreeMap<String, String>,
}

impl Server {
    pub async fn connect(port: u16) -> Option<Self> {
        let endpoint =
            Channel::from_shared(format!("http://127.0.0.1:{port}")).expect("an address");
        let channel = endpoint.connect().await.ok()?;
        let mut server = Self { port, channel, tokens: BTreeMap::new() };
        // It serves when it has a leader.
        server
            .ask("", Ask::Range(RangeRequest { key: "x".into(), ..RangeRequest::default() }))
            .await
            .ok()?;
        Some(server)
    }

    /// From here on, `user` may ask under its name.
    pub async fn sign_in(&mut self, user: &str) {
        let request = AuthenticateRequest { name: user.to_owned(), password: PASSWORD.to_owned() };
        let answer = AuthClient::new(self.channel.clone()).authenticate(request).await;
        self.tokens.insert(user.to_owned(), answer.expect("a user").into_inner().token);
    }

    pub async fn enable_users(&mut self) {
        let mut auth = AuthClient::new(self.channel.clone());
        auth.auth_enable(AuthEnableRequest {}).await.expect("there is a root");
    }

    fn by<T>(&self, user: &str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.tokens.get(user) {
            request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        }
        request
    }

    /// What `user` is answered.
    pub async fn ask(&mut self, user: &str, ask: Ask) -> Result<String, Status> {
        let mut kv = KvClient::new(self.channel.clone());
        let mut leases = LeaseClient::new(self.channel.clone());
        match ask {
            Ask::Range(request) => told(kv.range(self.by(user, request)).await?.into_inner()),
            Ask::Put(request) => told(kv.put(self.by(user, request)).await?.into_inner()),
            Ask::Delete(request) => {
                told(kv.delete_range(self.by(user, request)).await?.into_inner())
            }
            Ask::Txn(request) => told(kv.txn(self.by(user, request)).await?.into_inner()),
            Ask::Compact(request) => told(kv.compact(self.by(user, request)).await?.into_inner()),
            Ask::Grant(request) => {
                told(leases.lease_grant(self.by(user, request)).await?.into_inner())
            }
            Ask::Revoke(request) => {
                told(leases.lease_revoke(self.by(user, request)).await?.into_inner())
            }
            Ask::KeepAlive(request) => {
                let request = self.by(user, Once(Some(request)));
                told(leases.lease_keep_alive(request).await?.into_inner().message().await?)
            }
            Ask::TimeToLive(request) => {
                let answer = leases.lease_time_to_live(self.by(user, request)).await?;
                let mut answer = answer.into_inner();
                answer.keys.sort();
                told(answer)
            }
            Ask::Leases => {
                let answer = leases.lease_leases(self.by(user, LeaseLeasesRequest {})).await?;
                let mut answer = answer.into_inner();
                answer.leases.sort_by_key(|lease| lease.id);
                told(answer)
            }
            Ask::Watch(request) => self.watch(user, request).await,
            Ask::AsJson(_) | Ask::Guarded(..) | Ask::Lock(_) | Ask::Elect(_) => {
                let token = self.tokens.get(user).cloned();
                Gateway { port: self.port, token }.ask(ask).await
            }
            users => self.ask_of_users(user, users).await,
        }
    }

    async fn ask_of_users(&self, user: &str, ask: Ask) -> Result<String, Status> {
        let mut auth = AuthClient::new(self.channel.clone());
        match ask {
            Ask::AddUser(request) => {
                told(auth.user_add(self.by(user, request)).await?.into_inner())
            }
            Ask::DeleteUser(request) => {
                told(auth.user_delete(self.by(user, request)).await?.into_inner())
            }
            Ask::User(request) => told(auth.user_get(self.by(user, request)).await?.into_inner()),
            Ask::Users => {
                told(auth.user_list(self.by(user, AuthUserListRequest {})).await?.into_inner())
            }
            Ask::GrantRole(request) => {
                told(auth.user_grant_role(self.by(user, request)).await?.into_inner())
            }
            Ask::RevokeRole(request) => {
                told(auth.user_revoke_role(self.by(user, request)).await?.into_inner())
            }
            Ask::AddRole(request) => {
                told(auth.role_add(self.by(user, request)).await?.into_inner())
            }
            Ask::DeleteRole(request) => {
                told(auth.role_delete(self.by(user, request)).await?.into_inner())
            }
            Ask::Role(request) => {
                let mut answer = auth.role_get(self.by(user, request)).await?.into_inner();
                // Those of one key are in no order.
                answer.perm.sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
                told(answer)
            }
            Ask::Roles => {
                told(auth.role_list(self.by(user, AuthRoleListRequest {})).await?.into_inner())
            }
            Ask::Allow(request) => {
                told(auth.role_grant_permission(self.by(user, request)).await?.into_inner())
            }
            Ask::Disallow(request) => {
                told(auth.role_revoke_permission(self.by(user, request)).await?.into_inner())
            }
            other => unreachable!("no call about users: {other:?}"),
        }
    }

    /// The first answer, and every event up to two writes of this call's own.
    async fn watch(&self, user: &str, create: WatchCreateRequest) -> Result<String, Status> {
        let key = if create.key.is_empty() { "\0".into() } else { create.key.clone() };
        let no_deletes =
            create.filters.contains(&(watch_create_request::FilterType::Nodelete as i32));
        let request = WatchRequest {
            request_union: Some(watch_request::RequestUnion::CreateRequest(create)),
        };
        let request = self.by(user, Once(Some(request)));
        let mut answers = WatchClient::new(self.channel.clone()).watch(request).await?.into_inner();
        let mut received = vec![answers.message().await?.expect("an answer")];
        if !received[0].canceled {
            let mut kv = KvClient::new(self.channel.clone());
            let put = PutRequest { key: key.clone(), ..PutRequest::default() };
            let mut last = kv.put(self.by(user, put)).await?.into_inner().header;
            let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            let deleted = kv.delete_range(self.by(user, delete)).await?.into_inner().header;
            if !no_deletes {
                last = deleted;
            }
            let last = last.expect("a header").revision;
            let ended = |answer: &WatchResponse| {
                answer.canceled
                    || answer
                        .events
                        .iter()
                        .any(|e| e.kv.as_ref().is_some_and(|kv| kv.mod_revision >= last))
            };
            while !ended(&received[received.len() - 1]) {
                received.push(answers.message().await?.expect("it goes on"));
            }
        }
        // Events may come in several answers, or in one.
        let events: Vec<_> =
            received.iter_mut().flat_map(|answer| answer.events.drain(..)).collect();
        let (first, last) = (&received[0], &received[received.len() - 1]);
        let end = (last.canceled, last.compact_revision, &last.cancel_reason);
        told((first, events, end))
    }
}

/// An answer without the numbers that differ between clusters.
fn told(answer: impl Debug) -> Result<String, Status> {
    let mut text = format!("{answer:?}");
    for name in OWN {
        let parts: Vec<&str> = text.split(name).collect();
        let masked = parts[1..].iter().map(|part| {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
            let number = if part.starts_with('0') { "0" } else { "n" };
            format!("{name}{number}{rest}")
        });
        text = std::iter::once(parts[0].to_owned()).chain(masked).collect();
    }
    // With `keys_only` etcd leaves the lease out.
    Ok((1..10)
        .fold(text, |text, id| text.replace(&format!(r#"b"", lease: {id}"#), r#"b"", lease: 0"#)))
}
