//! The dates of the certificates that a node shows to its clients.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use polyraft::certificates::certificates_in;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::LOG_TARGET;

/// When the chain of each table ends, in seconds since the Unix epoch. All ports share one series.
static ENDS: Mutex<BTreeMap<&'static str, i64>> = Mutex::new(BTreeMap::new());

/// Whether today is within the dates of a whole chain.
pub(super) fn check_dates(chain: &[u8]) -> Result<(), String> {
    for der in certificates_in(chain).unwrap_or_default() {
        let Ok((_, certificate)) = X509Certificate::from_der(&der) else { continue };
        let (name, validity) = (certificate.subject(), certificate.validity());
        if !validity.is_valid() {
            let (from, until) = (validity.not_before, validity.not_after);
            return Err(format!(
                "the certificate of {name} is valid from {from} until {until} only"
            ));
        }
    }
    Ok(())
}

/// When the first certificate of any port of this process ends, in seconds since the Unix epoch.
pub(crate) fn first_end() -> Option<i64> {
    ENDS.lock().unwrap_or_else(PoisonError::into_inner).values().min().copied()
}

/// For a chain that has come into force: warns if clients refuse it, and exports when the first certificate of any port ends.
pub(super) fn tell_dates(table: &'static str, chain: &[u8]) {
    if let Err(why) = check_dates(chain) {
        tracing::warn!(target: LOG_TARGET, table, why, "clients refuse this node's certificate");
    }
    let chain = certificates_in(chain).unwrap_or_default();
    let ends = chain.iter().filter_map(|der| {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        Some(certificate.validity().not_after.timestamp())
    });
    let mut all = ENDS.lock().unwrap_or_else(PoisonError::into_inner);
    all.extend(ends.min().map(|end| (table, end)));
    if let Some(first) = all.values().min() {
        let name = "polyraft_certificate_expiry_timestamp_seconds";
        metrics::gauge!(name, "certificate" => "clients").set(*first as f64);
    }
}
