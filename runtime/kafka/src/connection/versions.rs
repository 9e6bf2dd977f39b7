//! The answer to ApiVersions: the served versions of each API, and Kafka's features.
//!
//! Source: KIP-584.

use crate::protocol::api_versions::*;
use crate::protocol::{ApiKey, ErrorCode};

/// Each has one level. Tools take the first for the release whose protocol is spoken: 30 is Kafka 4.3. Level 0 means "off".
const FEATURES: [(&str, i16); 4] =
    [("metadata.version", 30), ("group.version", 0), ("share.version", 0), ("streams.version", 0)];
/// That of KIP-890, once the cluster has transactions.
const TRANSACTION_LEVEL: i16 = 2;
/// Clients of earlier versions fail on a feature with level 0.
const WITH_LEVEL_ZERO: i16 = 4;

/// For a request of this version.
pub fn answer(version: i16, error_code: ErrorCode, has_transactions: bool) -> ApiVersionsResponse {
    let api = |key: &ApiKey| {
        let (min_version, max_version) = key.versions().into_inner();
        ApiVersion { api_key: key.code(), min_version, max_version }
    };
    let of_transactions = ("transaction.version", TRANSACTION_LEVEL * i16::from(has_transactions));
    let features = |with_zero| {
        FEATURES
            .into_iter()
            .chain([of_transactions])
            .filter(move |(_, level)| with_zero || *level > 0)
    };
    let supported = |(name, level): (&str, i16)| SupportedFeatureKey {
        name: name.into(),
        min_version: level,
        max_version: level,
    };
    let finalized = |(name, level): (&str, i16)| FinalizedFeatureKey {
        name: name.into(),
        max_version_level: level,
        min_version_level: level,
    };
    ApiVersionsResponse {
        error_code,
        api_keys: ApiKey::ALL.iter().map(api).collect(),
        throttle_time_ms: 0,
        supported_features: features(version >= WITH_LEVEL_ZERO).map(supported).collect(),
        finalized_features_epoch: 1 + i64::from(has_transactions),
        finalized_features: features(false).map(finalized).collect(),
    }
}
