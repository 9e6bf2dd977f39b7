//! AlterUserScramCredentials, DescribeUserScramCredentials and DescribeClientQuotas, which `kafka-configs --entity-type users` sends.
//!
//! Promise: all changes of one user are made, or none. Each mechanism has its own password, as in Kafka.
//! Source: KIP-554.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tokio::task::coop::consume_budget;

use super::failure::{self, Failure};
use super::names;
use super::user_calls::UserCalls;
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;
use crate::protocol::alter_user_scram_credentials::*;
use crate::protocol::describe_client_quotas::*;
use crate::protocol::describe_user_scram_credentials::*;
use crate::security::{Caller, Hash, Keys, Operation, UserChange, mechanisms_of};

/// As in Kafka.
const ITERATIONS: RangeInclusive<i32> = 4_096..=16_384;
/// Of a salt, and of a salted password.
const SECRET_BYTES: RangeInclusive<usize> = 1..=256;

/// A mechanism's code, and its new keys unless they are deleted.
type Asked = (i8, Option<ScramCredentialUpsertion>);

/// Sets and deletes passwords. Each user succeeds or fails by itself.
pub async fn alter_user_scram_credentials(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deletions = request.deletions.into_iter().map(|it| (it.name, (it.mechanism, None)));
    let upsertions =
        request.upsertions.into_iter().map(|it| (it.name.clone(), (it.mechanism, Some(it))));
    let mut by_user = BTreeMap::<String, Vec<Asked>>::new();
    for (user, asked) in deletions.chain(upsertions) {
        consume_budget().await;
        by_user.entry(user).or_default().push(asked);
    }
    let (calls, mut results) = (UserCalls::changing(cluster, caller), Vec::new());
    for (user, asked) in by_user {
        consume_budget().await;
        let outcome = async { alter(calls.clone()?, &user, asked).await };
        let (error_code, error_message) = failure::fields(outcome.await);
        results.push(AlterUserScramCredentialsResult { user, error_code, error_message });
    }
    AlterUserScramCredentialsResponse { results, ..Default::default() }
}

/// Lists the mechanisms of the named users, or of all that have a password.
pub async fn describe_user_scram_credentials(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let users = match async { UserCalls::reading(cluster, caller)?.read().await }.await {
        Ok(users) => users,
        Err(Failure { code, message }) => {
            return DescribeUserScramCredentialsResponse {
                error_code: code,
                error_message: Some(message),
                ..Default::default()
            };
        }
    };
    let named = Vec::from_iter(request.users.into_iter().flatten().map(|user| user.name));
    let is_for_all = named.is_empty();
    let asked = if is_for_all { users.keys().cloned().collect() } else { named };
    let mut results = Vec::new();
    for (user, is_repeated) in names::distinct(asked, String::clone).await {
        consume_budget().await;
        let mechanisms = users.get(&user).map(|stored| mechanisms_of(stored)).unwrap_or_default();
        let outcome = match mechanisms.is_empty() {
            true if is_for_all => continue,
            _ if is_repeated => Err(twice("user")),
            true => Err(Failure::new(ErrorCode::RESOURCE_NOT_FOUND, "this user has no password")),
            false => Ok(()),
        };
        let describe = |(hash, iterations): (Hash, u32)| CredentialInfo {
            mechanism: code_of(hash),
            iterations: iterations as i32,
        };
        let credential_infos =
            mechanisms.into_iter().filter(|_| !is_repeated).map(describe).collect();
        let (error_code, error_message) = failure::fields(outcome);
        results.push(DescribeUserScramCredentialsResult {
            user,
            error_code,
            error_message,
            credential_infos,
        });
    }
    DescribeUserScramCredentialsResponse { results, error_message: None, ..Default::default() }
}

/// There are none, and none can be set. The tool asks for them before it lists a user's passwords.
pub async fn describe_client_quotas(
    _: &Cluster,
    caller: &Caller,
    _version: i16,
    _: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let allowed = failure::require_on_cluster(caller, Operation::DescribeConfigs);
    let (error_code, error_message) = failure::fields(allowed);
    DescribeClientQuotasResponse { error_code, error_message, ..Default::default() }
}

async fn alter(calls: UserCalls<'_>, user: &str, asked: Vec<Asked>) -> Result<(), Failure> {
    let existing = calls.read().await?.get(user).map(|it| mechanisms_of(it)).unwrap_or_default();
    let mut changes: Vec<(Hash, Option<Keys>)> = Vec::new();
    for (mechanism, upsertion) in asked {
        let hash = [Hash::Sha256, Hash::Sha512].into_iter().find(|it| code_of(*it) == mechanism);
        let hash = hash.ok_or_else(|| {
            let why =
                format!("mechanism {mechanism}: there are SCRAM-SHA-256 (1) and SCRAM-SHA-512 (2)");
            Failure::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, why)
        })?;
        if changes.iter().any(|(other, _)| *other == hash) {
            return Err(twice("mechanism of a user"));
        }
        if upsertion.is_none() && existing.iter().all(|(other, _)| *other != hash) {
            let why = format!("this user has no password for {}", hash.mechanism());
            return Err(Failure::new(ErrorCode::RESOURCE_NOT_FOUND, why));
        }
        changes.push((hash, upsertion.map(|it| keys_of(hash, &it)).transpose()?));
    }
    calls.change(user, UserChange::SetKeys(changes), ErrorCode::UNACCEPTABLE_CREDENTIAL).await
}

fn keys_of(hash: Hash, asked: &ScramCredentialUpsertion) -> Result<Keys, Failure> {
    let ScramCredentialUpsertion { iterations, salt, salted_password, .. } = asked;
    let rule = if !ITERATIONS.contains(iterations) {
        format!("{iterations} iterations: must be from 4096 to 16384")
    } else if ![salt, salted_password].iter().all(|it| SECRET_BYTES.contains(&it.len())) {
        "a salt and a salted password must have 1 to 256 bytes".to_owned()
    } else {
        return Ok(Keys::of_salted(hash, salted_password, salt, *iterations as u32));
    };
    Err(Failure::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, rule))
}

fn code_of(hash: Hash) -> i8 {
    match hash {
        Hash::Sha256 => 1,
        Hash::Sha512 => 2,
    }
}

fn twice(what: &str) -> Failure {
    Failure { code: ErrorCode::DUPLICATE_RESOURCE, ..Failure::duplicate(what) }
}
