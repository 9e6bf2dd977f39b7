//! Deprecated: the earlier names of what was moved or renamed. Programs that use them go on working.

/// Of `apply`.
pub(crate) mod apply {
    /// Now `apply::executor`.
    #[deprecated = "use `apply::executor`"]
    pub mod apply_bench {
        pub use crate::apply::executor::Executor as ApplyBench;
        pub use crate::apply::executor::*;
    }
}

/// Of `membership`.
pub(crate) mod membership {
    /// Now `membership::reconciler`.
    #[deprecated = "use `membership::reconciler`"]
    pub mod steward {
        pub use crate::membership::reconciler::*;
    }
}
