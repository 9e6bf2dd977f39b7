//! The module `partition`.
