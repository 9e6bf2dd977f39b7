//! The module `security`.
