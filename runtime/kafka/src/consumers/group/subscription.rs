//! Subscription: the topics in a consumer's metadata.
//!
//! Every version of Kafka's `ConsumerProtocolSubscription` begins with a version (2 bytes), a count (4), and that many
//! names, each behind its length (2).

/// `None` if the bytes are no subscription.
pub fn topics(metadata: &[u8]) -> Option<Vec<&str>> {
    let (count, mut rest) = metadata.get(2..)?.split_first_chunk()?;
    let mut topics = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let (length, behind) = rest.split_first_chunk()?;
        let (name, behind) = behind.split_at_checked(u16::from_be_bytes(*length).into())?;
        topics.push(std::str::from_utf8(name).ok()?);
        rest = behind;
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_and_later_fields_ignored() {
        assert_eq!(topics(b"\0\x03\0\0\0\x02\0\x01a\0\x02bc\xff\xff"), Some(vec!["a", "bc"]));
    }

    #[test]
    fn a_count_beyond_the_bytes_is_no_subscription() {
        assert_eq!(topics(b"\0\0\xff\xff\xff\xff\0\x01a"), None);
        assert_eq!(topics(b"\0"), None);
    }
}
