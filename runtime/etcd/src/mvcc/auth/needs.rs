//! What a command or a query needs its user to be allowed.

use bytes::Bytes;
use polyraft::{ApplyError, State};

use crate::messages::authpb::permission::Type;
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use crate::messages::keyspace::Slice;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::mvcc::lease;

/// One thing that a user must be allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::mvcc) enum Need {
    /// A valid token, or a certificate of any name.
    Identity,
    /// Any user of the keyspace will do.
    AnyUser,
    /// One who may do everything.
    Root,
    /// This one, or root.
    User(String),
    /// One with this role, or root.
    Role(String),
    /// To read the keys of a range.
    Read(Bytes, Bytes),
    /// To write them.
    Write(Bytes, Bytes),
    /// To read, or to write, every key of this lease.
    Leased(Type, i64),
}

/// What a command needs. What the servers propose by themselves needs nothing. That a compaction needs root is checked
/// before it is proposed: logs have those of other users.
pub(in crate::mvcc) fn of_command(command: &CommandKind) -> Vec<Need> {
    let mut needs = Vec::new();
    match command {
        CommandKind::Put(request) => put(request, &mut needs),
        CommandKind::DeleteRange(request) => delete(request, &mut needs),
        CommandKind::Txn(request) => txn(request, &mut needs),
        CommandKind::Compact(_) | CommandKind::LeaseGrant(_) => needs.push(Need::AnyUser),
        CommandKind::LeaseRevoke(request) => needs.push(Need::Leased(Type::Write, request.id)),
        CommandKind::RenewToken(_) => needs.push(Need::Identity),
        CommandKind::Sweep(_) | CommandKind::Expire(_) => {}
        _ => needs.push(Need::Root),
    }
    needs
}

/// What a query needs. What the servers ask for themselves needs nothing.
pub(in crate::mvcc) fn of_query(
    state: &dyn State,
    query: &QueryKind,
    slice: Option<&Slice>,
) -> Result<Vec<Need>, ApplyError> {
    let mut needs = Vec::new();
    match query {
        QueryKind::Range(request) => {
            needs.push(Need::Read(request.key.clone(), request.range_end.clone()));
        }
        QueryKind::Txn(request) => txn(request, &mut needs),
        QueryKind::MayRead(range) => {
            needs.push(Need::Read(range.key.clone(), range.range_end.clone()));
        }
        QueryKind::TimeToLive(request) if request.keys => {
            needs.push(Need::Identity);
            let (keys, _) = lease::some_keys_of(state, request.id, slice)?;
            needs.extend(keys.into_iter().map(|key| Need::Read(key.into(), Bytes::new())));
        }
        QueryKind::TimeToLive(_) => needs.push(Need::Identity),
        QueryKind::KeepAlive(request) => needs.push(Need::Leased(Type::Write, request.id)),
        QueryKind::Leases(_) => {
            needs.push(Need::Identity);
            let (ids, _) = lease::some_ids(state, slice)?;
            needs.extend(ids.into_iter().map(|id| Need::Leased(Type::Read, id)));
        }
        QueryKind::User(request) => needs.push(Need::User(request.name.clone())),
        QueryKind::Role(request) => needs.push(Need::Role(request.role.clone())),
        QueryKind::Hash(_) | QueryKind::Dump(_) | QueryKind::AuthStatus(_) => {
            needs.push(Need::Root)
        }
        QueryKind::Users(_) | QueryKind::Roles(_) => needs.push(Need::Root),
        QueryKind::Position(_)
        | QueryKind::Events(_)
        | QueryKind::Credentials(_)
        | QueryKind::TokenEnd(_)
        | QueryKind::LeasedKeys(_) => {}
    }
    Ok(needs)
}

fn put(request: &PutRequest, needs: &mut Vec<Need>) {
    needs.push(Need::Write(request.key.clone(), Bytes::new()));
    if request.prev_kv {
        needs.push(Need::Read(request.key.clone(), Bytes::new()));
    }
    // Otherwise the lease's owner could not revoke it any more.
    needs.extend((request.lease != 0).then_some(Need::Leased(Type::Write, request.lease)));
}

fn delete(request: &DeleteRangeRequest, needs: &mut Vec<Need>) {
    needs.push(Need::Write(request.key.clone(), request.range_end.clone()));
    if request.prev_kv {
        needs.push(Need::Read(request.key.clone(), request.range_end.clone()));
    }
}

fn txn(request: &TxnRequest, needs: &mut Vec<Need>) {
    let compared = request.compare.iter();
    needs.extend(compared.map(|c| Need::Read(c.key.clone(), c.range_end.clone())));
    let ops = request.success.iter().chain(&request.failure);
    for request in ops.filter_map(|op| op.request.as_ref()) {
        match request {
            Request::RequestRange(range) => {
                needs.push(Need::Read(range.key.clone(), range.range_end.clone()));
            }
            Request::RequestPut(request) => put(request, needs),
            Request::RequestDeleteRange(request) => delete(request, needs),
            Request::RequestTxn(nested) => txn(nested, needs),
        }
    }
}
