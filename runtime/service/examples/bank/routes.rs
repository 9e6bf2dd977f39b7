//! The bank over HTTP. 503 leaves the outcome open, and the same request may be sent again, to any node.

use std::time::Duration;

use polyraft::typed::{CallError, TypedGroup};
use polyraft::{Node, TopicHandle, with_causes};
use polyraft_service::axum::extract::{Path, State};
use polyraft_service::axum::http::StatusCode;
use polyraft_service::axum::routing::{get, post};
use polyraft_service::axum::{Json, Router};

use crate::accounts::{Accounts, Command, Query, Transfer};

/// Of one call to a partition.
const DEADLINE: Duration = Duration::from_secs(5);
/// Of an account's name and a transfer's id. A credit that no partition can store would block its outbox.
const NAME_BYTES_MAX: usize = 100;

type Answer = Result<String, (StatusCode, String)>;

#[derive(Clone)]
struct Bank {
    topic: TopicHandle,
    amount_max: u64,
}

pub fn for_clients(topic: &TopicHandle, amount_max: Option<u64>) -> Router {
    let (topic, amount_max) = (topic.with_deadline(DEADLINE), amount_max.unwrap_or(u64::MAX));
    Router::new()
        .route("/accounts/{account}", get(balance).put(open))
        .route("/transfers", post(transfer).get(is_settled))
        .with_state(Bank { topic, amount_max })
}

pub fn for_operators(node: Node) -> Router {
    Router::new().route("/bank/version", post(version)).with_state(node)
}

async fn open(
    State(bank): State<Bank>,
    Path(account): Path<String>,
    Json(balance): Json<u64>,
) -> Answer {
    let partition = bank.partition_for(&account)?;
    partition.propose(&Command::Open { account, balance }).await.map_err(failed)?;
    Ok("opened\n".into())
}

async fn balance(State(bank): State<Bank>, Path(account): Path<String>) -> Answer {
    let answer = bank.partition_for(&account)?.read(&Query::Balance(account)).await;
    Ok(format!("{}\n", answer.map_err(failed)?.balance))
}

async fn transfer(State(bank): State<Bank>, Json(transfer): Json<Transfer>) -> Answer {
    if transfer.amount > bank.amount_max {
        let rule = format!("amount {}: at most {}\n", transfer.amount, bank.amount_max);
        return Err((StatusCode::BAD_REQUEST, rule));
    }
    [&transfer.id, &transfer.to].into_iter().try_for_each(|name| check_name(name))?;
    let partition = bank.partition_for(&transfer.from)?;
    partition.propose(&Command::Debit(transfer)).await.map_err(failed)?;
    Ok("debited\n".into())
}

/// 200 once every transfer is credited.
async fn is_settled(State(bank): State<Bank>) -> Answer {
    for partition in bank.topic.partitions().map_err(unavailable)? {
        let answer = partition.typed::<Accounts>().read(&Query::Outbox).await;
        if !answer.map_err(failed)?.outbox.is_empty() {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "transfers are under way\n".into()));
        }
    }
    Ok("settled\n".into())
}

/// The lowest version of all replicas. From now on no older machine applies anything.
async fn version(State(node): State<Node>) -> Answer {
    let topic = node.ensure_topic(crate::accounts::topic()).await.map_err(unavailable)?;
    let mut lowest = u32::MAX;
    for partition in topic.partitions().map_err(unavailable)? {
        lowest = lowest.min(node.machine_version(partition.id()).await.map_err(unavailable)?);
    }
    Ok(format!("{lowest}\n"))
}

impl Bank {
    fn partition_for(&self, account: &str) -> Result<TypedGroup<Accounts>, (StatusCode, String)> {
        check_name(account)?;
        Ok(self.topic.partition_for(account).map_err(unavailable)?.typed())
    }
}

fn check_name(name: &str) -> Result<(), (StatusCode, String)> {
    match name.len() {
        1..=NAME_BYTES_MAX => Ok(()),
        bytes => Err((
            StatusCode::BAD_REQUEST,
            format!("a name of {bytes} bytes: use 1 to {NAME_BYTES_MAX}\n"),
        )),
    }
}

fn failed(error: CallError) -> (StatusCode, String) {
    match error {
        CallError::Rejected { reason } => (StatusCode::CONFLICT, reason + "\n"),
        other => unavailable(other),
    }
}

fn unavailable(error: impl std::error::Error + 'static) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, with_causes(&error) + "\n")
}
