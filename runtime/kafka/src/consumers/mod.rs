//! The module `consumers`.
