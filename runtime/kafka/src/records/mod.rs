//! The module `records`.
