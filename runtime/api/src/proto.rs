//! Generated messages for programs: etcd's API as of its release 3.5, and the keyspace's own records.
//!
//! These types never gain a field, a variant or a method, since that would break programs that name all of them. Every
//! server understands them. For etcd's later additions, use one of etcd's own clients.

/// The descriptors of all that the server speaks, a `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("../proto/descriptors.bin");

/// `mvccpb`: the stored pair as clients see it.
#[allow(missing_docs, clippy::all)]
pub mod mvccpb {
    include!("../proto/mvccpb.rs");
}

/// `etcdserverpb`: requests, responses, services and clients of the etcd v3 API.
#[allow(missing_docs, clippy::all)]
pub mod etcdserverpb {
    include!("../released/proto/etcdserverpb.rs");
}

/// What is proposed to, asked of and stored in a keyspace's group.
#[allow(missing_docs, clippy::all)]
pub mod keyspace {
    include!("../released/proto/keyspace.rs");
}

/// `v3lockpb`: etcd's locks.
#[allow(missing_docs, clippy::all)]
pub mod v3lockpb {
    include!("../proto/v3lockpb.rs");
}

/// `v3electionpb`: etcd's elections.
#[allow(missing_docs, clippy::all)]
pub mod v3electionpb {
    include!("../proto/v3electionpb.rs");
}

/// `authpb`: users' permissions.
#[allow(missing_docs, clippy::all)]
pub mod authpb {
    include!("../proto/authpb.rs");
}
