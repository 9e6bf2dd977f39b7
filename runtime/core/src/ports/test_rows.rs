//! A state for unit tests.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::ports::state_machine::{State, StateError};

/// State in a map.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct Rows(pub BTreeMap<Vec<u8>, Bytes>);

impl State for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.0.get(key).cloned())
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), StateError> {
        self.0.insert(key.to_vec(), value);
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), StateError> {
        self.0.remove(key);
        Ok(())
    }

    fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        _: bool,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), StateError> {
        let _ = self.0.range::<[u8], _>((from, to)).all(|(key, value)| visit(key, value));
        Ok(())
    }
}
