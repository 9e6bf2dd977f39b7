//! The actors of the timer's thread: the tick and the watchdog.

pub mod tick;
pub mod watchdog;
