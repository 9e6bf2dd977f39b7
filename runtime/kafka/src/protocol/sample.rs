//! Fills messages for tests, with another value in every field that a version has.

use bytes::Bytes;

use super::ErrorCode;

/// A value that can be made up.
pub trait Sample {
    fn sample(sampler: &mut Sampler) -> Self;
}

pub struct Sampler {
    pub version: i16,
    round: u32,
    count: i16,
    flags: u32,
}

impl Sampler {
    /// Over this many rounds each flag is true and false, and differs from its neighbours. In the
    /// last two, nullable strings and bytes are null, and then nullable arrays too.
    pub const ROUNDS: u32 = 6;

    pub fn new(version: i16, round: u32) -> Self {
        Self { version, round, count: 1000, flags: 0 }
    }

    fn next(&mut self) -> i16 {
        self.count += 1;
        self.count
    }

    fn unless_null_from<T: Sample>(&mut self, round: u32) -> Option<T> {
        (self.round < round).then(|| T::sample(self))
    }
}

macro_rules! samples {
    ($($type:ty = |$sampler:ident| $value:expr;)*) => {$(
        impl Sample for $type {
            fn sample($sampler: &mut Sampler) -> Self {
                $value
            }
        }
    )*};
}

samples! {
    i8 = |sampler| (sampler.next() % 100 + 1) as i8;
    i16 = |sampler| sampler.next();
    i32 = |sampler| i32::from(sampler.next()) * -100_003;
    i64 = |sampler| i64::from(sampler.next()) * 10_000_000_019;
    u128 = |sampler| u128::MAX / sampler.next() as u128;
    f64 = |sampler| f64::from(sampler.next()) / 8.0;
    ErrorCode = |sampler| ErrorCode(sampler.next());
    String = |sampler| format!("é{}", sampler.next());
    // Long enough for a varint of two bytes.
    Bytes = |sampler| sampler.next().to_string().repeat(40).into();
    Option<String> = |sampler| sampler.unless_null_from(Sampler::ROUNDS - 2);
    Option<Bytes> = |sampler| sampler.unless_null_from(Sampler::ROUNDS - 2);
}

impl Sample for bool {
    fn sample(sampler: &mut Sampler) -> Self {
        sampler.flags += 1;
        (sampler.flags + sampler.round).is_multiple_of(3)
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(sampler: &mut Sampler) -> Self {
        vec![T::sample(sampler), T::sample(sampler)]
    }
}

impl<T: Sample> Sample for Option<Vec<T>> {
    fn sample(sampler: &mut Sampler) -> Self {
        sampler.unless_null_from(Sampler::ROUNDS - 1)
    }
}
