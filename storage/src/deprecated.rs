//! Deprecated: the earlier names of what was moved or renamed. Programs that use them go on working.

/// Now `data_dir::cluster_file`.
#[deprecated = "use `data_dir::cluster_file`"]
pub mod cluster_file {
    pub use crate::data_dir::cluster_file::*;
}

/// Now `data_dir::fence_file`.
#[deprecated = "use `data_dir::fence_file`"]
pub mod fence_file {
    pub use crate::data_dir::fence_file::*;
}

/// Now `data_dir::bootstrap_file`.
#[deprecated = "use `data_dir::bootstrap_file`"]
pub mod founding_file {
    pub use crate::data_dir::bootstrap_file::FileBootstrapStore as FileFoundingStore;
    pub use crate::data_dir::bootstrap_file::*;
}

/// Now `data_dir::identity`.
#[deprecated = "use `data_dir::identity`"]
pub mod identity {
    pub use crate::data_dir::identity::*;
}

/// Now `table::open_files`.
#[deprecated = "use `table::open_files`"]
pub mod open_files {
    pub use crate::table::open_files::*;
}

/// Now `data_dir::peer_register`.
#[deprecated = "use `data_dir::peer_register`"]
pub mod peer_register {
    pub use crate::data_dir::peer_register::*;
}

impl crate::table::lmdb::LmdbTable {
    /// Now [`Self::check_space`].
    #[deprecated = "use `check_space`"]
    pub fn look_at_space(&self) {
        self.check_space();
    }
}
