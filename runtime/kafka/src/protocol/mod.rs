//! The module `protocol`.
