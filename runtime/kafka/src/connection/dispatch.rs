//! Dispatch: which handler gets a request, and who the client is.
//!
//! Promise: before its sign-in a client gets only ApiVersions and the SASL calls.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_service::listener::Connection;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::frames::Frame;
use super::handover::Handover;
use super::{End, ListenerRules, Pending, Reply, Server};
use super::{redirect, versions};
use crate::admin;
use crate::audit;
use crate::cluster::{Unavailable, Users, WITH_TRANSACTIONS};
use crate::log::ADDS_PARTITIONS;
use crate::log::order::ProduceOrder;
use crate::log::produce::Source;
use crate::log::read_ahead::ReadAhead;
use crate::metrics::{CloseReason, METERS};
use crate::protocol::add_partitions_to_txn::AddPartitionsToTxnRequest;
use crate::protocol::api_versions::ApiVersionsRequest;
use crate::protocol::end_txn::EndTxnRequest;
use crate::protocol::fetch::FetchRequest;
use crate::protocol::produce::ProduceRequest;
use crate::protocol::sasl_authenticate::SaslAuthenticateRequest;
use crate::protocol::sasl_handshake::SaslHandshakeRequest;
use crate::protocol::{
    ApiKey, ErrorCode, Malformed, Request, RequestHeader, decode_header, decode_request,
    encode_response,
};
use crate::security::{Caller, Session};
use crate::transactions::{self, LateEnds, RAISES_EPOCH, Transactions};

/// Delays the answer to a wrong password.
const REFUSAL_PAUSE: Duration = Duration::from_millis(100);

/// One connection's.
pub struct Dispatcher {
    server: Arc<Server>,
    rules: ListenerRules,
    /// The common name of the client's certificate.
    certified: Option<Arc<str>>,
    /// `None` only while a blocking thread has it.
    session: Option<Session>,
    order: ProduceOrder,
    ahead: Arc<ReadAhead>,
    ends: Arc<LateEnds>,
    pub handover: Handover,
    opened: Instant,
    stop: watch::Receiver<bool>,
}

/// A request that is not decoded yet.
struct Call {
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    frame: Frame,
    began: Instant,
}

impl From<Malformed> for End {
    fn from(error: Malformed) -> Self {
        Self::Because(CloseReason::Malformed, error.to_string())
    }
}

impl Call {
    fn request<R: Request>(&mut self) -> Result<R, End> {
        Ok(decode_request(std::mem::take(&mut self.frame.bytes), self.version)?)
    }

    fn reply<R: Request>(&self, response: &R::Response) -> Reply {
        METERS.count_request(self.key, self.began.elapsed());
        Reply {
            chunks: encode_response::<R>(response, self.version, self.correlation_id),
            ..Reply::default()
        }
    }

    /// The response of `handler`, which runs when the responses before it are written.
    fn later<R: Request, F>(self, handler: impl FnOnce(R) -> F) -> Result<Pending, End>
    where
        F: Future<Output = R::Response> + Send + 'static,
    {
        self.later_ending(handler, |_| None)
    }

    /// The same, after which the connection ends if `end` says why.
    fn later_ending<R: Request, F>(
        mut self,
        handler: impl FnOnce(R) -> F,
        end: impl FnOnce(&R::Response) -> Option<End> + Send + 'static,
    ) -> Result<Pending, End>
    where
        F: Future<Output = R::Response> + Send + 'static,
    {
        let response = handler(self.request()?);
        // These wait for other clients, and keep only what their group's limit allows.
        self.frame.memory.take_if(|_| matches!(R::KEY, ApiKey::JoinGroup | ApiKey::SyncGroup));
        Ok(Box::pin(async move {
            let response = response.await;
            Ok(Reply { end: end(&response), ..self.reply::<R>(&response) })
        }))
    }
}

fn now(reply: Reply) -> Result<Pending, End> {
    Ok(Box::pin(ready(Ok(reply))))
}

fn unauthenticated(why: impl Into<String>) -> End {
    End::Because(CloseReason::Unauthenticated, why.into())
}

/// Clients try another broker when their connection ends, so that is the answer while this one knows too little.
fn cannot_serve(error: Unavailable) -> End {
    End::Because(CloseReason::Stalled, format!("this node cannot serve yet: {error}"))
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

impl Dispatcher {
    pub fn new(server: Arc<Server>, rules: ListenerRules, connection: &Connection) -> Self {
        let certified = connection.user.as_ref().map(|user| user.0.clone());
        let session = match rules.sasl {
            true => Session::new(connection.peer, connection.is_tls, certified.clone()),
            false => Session::open(connection.peer),
        };
        let (order, opened) = (ProduceOrder::default(), Instant::now());
        let (ahead, stop) = (Arc::default(), connection.stop.clone());
        let ends = Arc::new(LateEnds::new(&server.logs.transactions));
        let (session, handover) = (Some(session), Handover::new(&server.logs.cluster));
        Self { server, rules, certified, session, order, ahead, ends, handover, opened, stop }
    }

    pub fn is_authenticated(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_authenticated)
    }

    pub fn stopped(&self) -> impl Future<Output = ()> + use<> {
        stopped(self.stop.clone())
    }

    /// Fails after a sign-in that has failed, and once a batch would overtake a refused one.
    pub fn check_end(&self) -> Result<(), End> {
        if self.order.must_end() {
            let why = "its batches follow one that was refused, and must be sent again in order";
            return Err(End::Because(CloseReason::Order, why.into()));
        }
        match self.session.as_ref().is_none_or(Session::has_failed) {
            true => Err(unauthenticated("its sign-in has failed")),
            false => Ok(()),
        }
    }

    pub async fn dispatch(&mut self, mut frame: Frame) -> Result<Pending, End> {
        if self.session()?.expects_raw_token() {
            let token =
                self.sign_in(move |session, users| session.raw_token(users, frame.bytes)).await?;
            let token = token.ok_or_else(|| unauthenticated("its sign-in has failed"))?;
            let length = Bytes::copy_from_slice(&(token.len() as u32).to_be_bytes());
            return now(Reply { chunks: vec![length, token], ..Reply::default() });
        }
        let RequestHeader { api_key, version, correlation_id, client_id } =
            decode_header(&mut frame.bytes)?;
        let unknown =
            || End::Because(CloseReason::Malformed, format!("API {api_key} is not served"));
        let key = ApiKey::from_code(api_key).ok_or_else(unknown)?;
        self.handover.note(key, version);
        let mut call = Call { key, version, correlation_id, frame, began: Instant::now() };
        match key {
            ApiKey::ApiVersions => {
                now(api_versions(call, self.server.logs.cluster.version() >= WITH_TRANSACTIONS)?)
            }
            ApiKey::SaslHandshake => {
                let response = self.session()?.handshake(version, call.request()?);
                now(call.reply::<SaslHandshakeRequest>(&response))
            }
            ApiKey::SaslAuthenticate => {
                let request = call.request()?;
                let response = self
                    .sign_in(move |session, users| session.authenticate(users, request))
                    .await?;
                now(call.reply::<SaslAuthenticateRequest>(&response))
            }
            _ => {
                let caller = self.caller(key, client_id).await?;
                match key {
                    ApiKey::Produce => self.produce(call, &caller).await,
                    ApiKey::Fetch => self.fetch(call, caller),
                    ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn | ApiKey::EndTxn => {
                        self.transact(call, caller)
                    }
                    ApiKey::FindCoordinator => self.find_coordinator(call, caller),
                    _ => handle(self.server.clone(), call, caller, self.opened),
                }
            }
        }
    }

    fn session(&mut self) -> Result<&mut Session, End> {
        self.session.as_mut().ok_or(End::Quietly)
    }

    async fn caller(&mut self, key: ApiKey, client_id: String) -> Result<Caller, End> {
        if !self.is_authenticated() {
            return Err(unauthenticated(format!(
                "it sent {} without signing in; server.kafka.sasl is set",
                key.name()
            )));
        }
        let cluster = &self.server.logs.cluster;
        cluster.ready().await.map_err(cannot_serve)?;
        let users = match self.rules.sasl {
            true => cluster.users_for_request().await.map_err(cannot_serve)?,
            false => Users::default(),
        };
        let caller = self.session()?.caller(&users, client_id);
        let mut caller =
            caller.ok_or_else(|| unauthenticated("its user was removed, or has a new password"))?;
        caller.listener = self.rules.name.clone();
        caller.user = caller.user.or_else(|| self.certified.clone());
        Ok(caller)
    }

    /// Takes a step of SASL on a blocking thread: hashing a password takes milliseconds.
    async fn sign_in<T: Send + 'static>(
        &mut self,
        step: impl FnOnce(&mut Session, &Users) -> T + Send + 'static,
    ) -> Result<T, End> {
        let cluster = &self.server.logs.cluster;
        cluster.ready().await.map_err(cannot_serve)?;
        let turn = self.server.sign_ins.clone().acquire_owned();
        let users = cluster.users_for_sign_in().await.map_err(cannot_serve)?;
        let (mut session, turn) = (self.session.take().ok_or(End::Quietly)?, turn.await);
        let done =
            tokio::task::spawn_blocking(move || (step(&mut session, &users), session, turn)).await;
        let (answer, session, _) = done.map_err(|_| End::Quietly)?;
        if self.session.insert(session).has_failed() {
            sleep(REFUSAL_PAUSE).await;
        }
        Ok(answer)
    }

    async fn produce(&mut self, mut call: Call, caller: &Caller) -> Result<Pending, End> {
        let request: ProduceRequest = call.request()?;
        if let Some(id) =
            request.transactional_id.as_ref().filter(|_| call.version < ADDS_PARTITIONS)
        {
            self.handover.follow((&self.server.logs.transactions, &self.ends), caller, id);
        }
        let is_answered = request.acks != 0;
        let (sent_after, is_contended) = (call.frame.sent_after, &|| call.frame.is_contended());
        let source = Source { order: &mut self.order, sent_after, is_contended };
        let response = self.server.logs.produce(caller, call.version, request, source).await;
        call.frame.memory = None;
        Ok(Box::pin(async move {
            let response = response.await;
            let reply = call.reply::<ProduceRequest>(&response);
            let mut partitions = response.responses.iter().flat_map(|it| &it.partition_responses);
            match is_answered {
                true => Ok(reply),
                false if partitions.all(|it| it.error_code == ErrorCode::NONE) => {
                    Ok(Reply::default())
                }
                // Only this makes a producer that expects no answers read the metadata again.
                false => Err(End::Quietly),
            }
        }))
    }

    fn find_coordinator(&mut self, call: Call, caller: Caller) -> Result<Pending, End> {
        let (logs, version, opened) = (&self.server.logs, call.version, self.opened);
        let find = |request| {
            if let Some(id) = admin::older_clients_id(&request) {
                self.handover.follow((&logs.transactions, &self.ends), &caller, id);
            }
            let cluster = logs.cluster.clone();
            async move { admin::find_coordinator(&cluster, &caller, version, request).await }
        };
        let cluster = logs.cluster.clone();
        call.later_ending(find, move |answer| redirect::after(&cluster, answer, opened))
    }

    /// The calls that depend on what the connection has done before.
    fn transact(&mut self, call: Call, caller: Caller) -> Result<Pending, End> {
        let (all, ends, version) =
            (self.server.logs.transactions.clone(), self.ends.clone(), call.version);
        match call.key {
            ApiKey::AddPartitionsToTxn => call.later(|it: AddPartitionsToTxnRequest| {
                self.handover.follow((&all, &ends), &caller, &it.v3_and_below_transactional_id);
                async move { all.add_partitions_to_txn((&caller, &ends), version, it).await }
            }),
            ApiKey::AddOffsetsToTxn => call.later(|it| async move {
                all.add_offsets_to_txn((&caller, &ends), version, it).await
            }),
            _ => {
                let mut call = call;
                let request: EndTxnRequest = call.request()?;
                if version < RAISES_EPOCH {
                    self.handover.follow((&all, &ends), &caller, &request.transactional_id);
                }
                Ok(Box::pin(async move {
                    let response = all.end_txn((&caller, &ends), version, request).await;
                    let why =
                        "its EndTxn may be older than the open transaction, and must be sent again";
                    match LateEnds::must_reconnect(&response) {
                        true => Err(End::Because(CloseReason::Order, why.into())),
                        false => Ok(call.reply::<EndTxnRequest>(&response)),
                    }
                }))
            }
        }
    }

    fn fetch(&self, mut call: Call, caller: Caller) -> Result<Pending, End> {
        let (logs, request, stop) = (self.server.logs.clone(), call.request()?, self.stopped());
        call.frame.memory = None;
        let ahead = self.ahead.clone();
        Ok(Box::pin(async move {
            let fetched = logs.fetch((&caller, &ahead), call.version, request, stop).await;
            let reply = call.reply::<FetchRequest>(&fetched.response);
            Ok(Reply { _memory: fetched.memory, large: fetched.large, ..reply })
        }))
    }
}

/// A version that is too new is answered in the layout of version 0, so that the client can choose another.
fn api_versions(mut call: Call, has_transactions: bool) -> Result<Reply, End> {
    let mut error_code = ErrorCode::NONE;
    if call.key.versions().contains(&call.version) {
        call.request::<ApiVersionsRequest>()?;
    } else {
        (call.version, error_code) = (0, ErrorCode::UNSUPPORTED_VERSION);
    }
    Ok(call.reply::<ApiVersionsRequest>(&versions::answer(
        call.version,
        error_code,
        has_transactions,
    )))
}

/// Calls the handler of a request: one that may redirect its client, one that is audited, or any other.
macro_rules! handlers {
    (
        $server:ident, $call:ident, $caller:ident, $opened:ident;
        lookups { $($lookup:ident => $finder:path, $($place:ident).+;)* }
        changes { $($change:ident => $changer:path, $($subject:ident).+;)* }
        $($key:ident => $handler:path, $($context:ident).+;)*
    ) => {{
        let (server, call, caller, opened) = ($server, $call, $caller, $opened);
        let version = call.version;
        match call.key {
            $(ApiKey::$lookup => {
                let cluster = server.logs.cluster.clone();
                let find = |it| async move { $finder(&server.$($place).+, &caller, version, it).await };
                call.later_ending(find, move |answer| redirect::after(&cluster, answer, opened))
            })*
            $(ApiKey::$change => call.later(|it| async move {
                let change = |it| $changer(&server.$($subject).+, &caller, version, it);
                audit::around(&server.logs.cluster, &caller, it, change).await
            }),)*
            $(ApiKey::$key => call.later(|it| async move { $handler(&server.$($context).+, &caller, version, it).await }),)*
            ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate | ApiKey::Produce | ApiKey::Fetch
            | ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn | ApiKey::EndTxn | ApiKey::FindCoordinator => {
                unreachable!("dispatch serves these")
            }
        }
    }};
}

/// The APIs whose handlers have the same form.
fn handle(
    server: Arc<Server>,
    call: Call,
    caller: Caller,
    opened: Instant,
) -> Result<Pending, End> {
    use crate::consumers::Coordinators as Groups;
    use crate::log::Logs;
    handlers! {
        server, call, caller, opened;
        lookups {
            Metadata => admin::metadata, logs.cluster;
            DescribeCluster => admin::describe_cluster, logs.cluster;
            InitProducerId => Transactions::init_producer_id, logs.transactions;
        }
        changes {
            DeleteRecords => Logs::delete_records, logs;
            DeleteGroups => Groups::delete_groups, coordinators;
            OffsetDelete => Groups::offset_delete, coordinators;
            CreateTopics => admin::create_topics, logs.cluster;
            DeleteTopics => admin::delete_topics, logs.cluster;
            CreatePartitions => admin::create_partitions, logs.cluster;
            AlterConfigs => admin::alter_configs, logs.cluster;
            IncrementalAlterConfigs => admin::incremental_alter_configs, logs.cluster;
            ElectLeaders => admin::elect_leaders, logs.cluster;
            AlterPartitionReassignments => admin::alter_partition_reassignments, logs.cluster;
            CreateAcls => admin::create_acls, logs.cluster;
            DeleteAcls => admin::delete_acls, logs.cluster;
            AlterUserScramCredentials => admin::alter_user_scram_credentials, logs.cluster;
        }
        ListOffsets => Logs::list_offsets, logs;
        OffsetForLeaderEpoch => Logs::offset_for_leader_epoch, logs;
        DescribeLogDirs => Logs::describe_log_dirs, logs;
        JoinGroup => Groups::join_group, coordinators;
        SyncGroup => Groups::sync_group, coordinators;
        Heartbeat => Groups::heartbeat, coordinators;
        LeaveGroup => Groups::leave_group, coordinators;
        OffsetCommit => Groups::offset_commit, coordinators;
        TxnOffsetCommit => transactions::txn_offset_commit, coordinators;
        DescribeProducers => Logs::describe_producers, logs;
        DescribeTransactions => Transactions::describe_transactions, logs.transactions;
        ListTransactions => Transactions::list_transactions, logs.transactions;
        OffsetFetch => Groups::offset_fetch, coordinators;
        ListGroups => Groups::list_groups, coordinators;
        DescribeGroups => Groups::describe_groups, coordinators;
        DescribeConfigs => admin::describe_configs, logs.cluster;
        ListPartitionReassignments => admin::list_partition_reassignments, logs.cluster;
        DescribeAcls => admin::describe_acls, logs.cluster;
        DescribeClientQuotas => admin::describe_client_quotas, logs.cluster;
        DescribeUserScramCredentials => admin::describe_user_scram_credentials, logs.cluster;
    }
}
