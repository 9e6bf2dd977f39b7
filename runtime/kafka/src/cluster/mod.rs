//! The module `cluster`.
