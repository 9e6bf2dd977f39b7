//! The messages that the server speaks. They follow etcd and the keyspace's log, and so gain fields in any release:
//! programs use [`crate::proto`].

#![allow(missing_docs, clippy::all)]

pub use crate::proto::{DESCRIPTORS, authpb, mvccpb};

pub mod etcdserverpb {
    include!("../proto/etcdserverpb.rs");
}

pub mod keyspace {
    include!("../proto/keyspace.rs");
}

pub mod v3lockpb {
    include!("../proto/v3lockpb.rs");
}

pub mod v3electionpb {
    include!("../proto/v3electionpb.rs");
}
