//! Refusals: why a program's service cannot serve its clients now. The probes and `cluster check` show them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use polyraft::Node;

use crate::kinds;
use crate::node_command::LOG_TARGET;

/// What a service may lack. The first is the one that is shown.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// A thread that is not blocked.
    Thread,
    /// The topic of this name.
    Topic(String),
    /// A server on its port for clients.
    Server,
}

/// By kind. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Refusals(Arc<Mutex<BTreeMap<String, BTreeMap<Need, String>>>>);

impl Refusals {
    /// As [`Self::set`], for all kinds.
    pub fn set_all(&self, node: &Node, need: &Need, why: Option<String>) {
        node.config()
            .machines()
            .for_each(|(kind, _)| self.set(node, kind, need.clone(), why.clone()));
    }

    /// Says why the service of `kind` lacks something, or with `None` that it has it.
    pub fn set(&self, node: &Node, kind: &str, need: Need, why: Option<String>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let reasons = all.entry(kind.to_owned()).or_default();
        let before = reasons.values().next().cloned();
        match why {
            Some(why) => reasons.insert(need, why),
            None => reasons.remove(&need),
        };
        let now = reasons.values().next();
        if now != before.as_ref() {
            node.fitness().set_refusal_by("program", kind, now.map(String::as_str));
            let kind = kinds::shown(kind);
            // Every start has that one.
            if let Some((_, why)) = reasons.first_key_value().filter(|it| *it.0 != Need::Server) {
                tracing::warn!(target: LOG_TARGET, kind, why, "the service refuses its clients");
            }
        }
    }
}
