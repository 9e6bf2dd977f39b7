//! The messages in a body, as they come: JSON objects from a client, and gRPC's messages from a service.

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use tonic::{Code, Status};

use crate::limits::statuses;
use crate::wire::framing::{PREFIX_BYTES, prefix_of};

/// Largest request. More than the largest one of gRPC takes in base64.
pub(super) const REQUEST_BYTES_MAX: usize = 8 << 20;

/// The JSON objects of a body. They are told apart, not checked.
pub(super) struct Objects {
    body: Body,
    read: BytesMut,
    /// Bytes of `read` that were looked at, and where they end.
    seen: usize,
    depth: usize,
    is_in_text: bool,
    is_escaped: bool,
}

impl Objects {
    pub fn new(body: Body) -> Self {
        Self {
            body,
            read: BytesMut::new(),
            seen: 0,
            depth: 0,
            is_in_text: false,
            is_escaped: false,
        }
    }

    /// The next object, or what the body ends with if that is not white space. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        while !self.find_end() {
            if self.read.len() > REQUEST_BYTES_MAX {
                return Err(statuses::too_large());
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    self.read.extend_from_slice(&frame.into_data().unwrap_or_default())
                }
                Some(Err(error)) => return Err(Status::from_error(error.into_inner())),
                None if self.read.is_empty() => return Ok(None),
                None => break,
            }
        }
        Ok(Some(self.read.split_to(std::mem::take(&mut self.seen)).freeze()))
    }

    /// Looks at further bytes. Returns true if an object ends at `seen`, or none begins.
    fn find_end(&mut self) -> bool {
        if self.seen == 0 {
            self.read.advance(self.read.len() - self.read.trim_ascii_start().len());
        }
        for &byte in &self.read[self.seen..] {
            self.seen += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_text => self.is_escaped = true,
                b'"' if self.depth > 0 => self.is_in_text = !self.is_in_text,
                b'{' if !self.is_in_text => self.depth += 1,
                b'}' if !self.is_in_text => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if self.depth == 0 {
                return true;
            }
        }
        false
    }
}

/// The messages of a gRPC body.
pub(super) struct Frames {
    body: Body,
    read: Bytes,
}

impl Frames {
    pub fn new(body: Body) -> Self {
        Self { body, read: Bytes::new() }
    }

    /// The length of the next message, which [`Self::take`] must take then; `None` at a good end.
    pub async fn next_len(&mut self) -> Result<Option<usize>, Status> {
        if !self.fill().await? {
            return Ok(None);
        }
        Ok(prefix_of(&self.take(PREFIX_BYTES).await?).map(|(_, len)| len))
    }

    /// The next `len` bytes. They are not copied if they came in one piece.
    pub async fn take(&mut self, len: usize) -> Result<Bytes, Status> {
        if self.read.len() >= len {
            return Ok(self.read.split_to(len));
        }
        let mut whole = BytesMut::with_capacity(len);
        while whole.len() < len {
            if !self.fill().await? {
                return Err(Status::internal("polyraft: an answer is cut short"));
            }
            whole.extend_from_slice(&self.read.split_to(self.read.len().min(len - whole.len())));
        }
        Ok(whole.freeze())
    }

    /// Waits for more bytes if there are none. Returns false at a good end.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.read.is_empty() {
            let Some(frame) = self.body.frame().await else { return Ok(false) };
            match frame.map_err(|error| Status::unavailable(error.to_string()))?.into_data() {
                Ok(data) => self.read = data,
                Err(frame) => {
                    let status =
                        Status::from_header_map(&frame.into_trailers().unwrap_or_default());
                    status.filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)?;
                }
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::received::produced;

    async fn objects_in(text: &str, chunk: usize) -> Result<Vec<Bytes>, Status> {
        let chunks: Vec<_> = text.as_bytes().chunks(chunk).map(Bytes::copy_from_slice).collect();
        let body = produced(1, |out| async move {
            for chunk in chunks {
                out.send(chunk).await?;
            }
            Ok(())
        });
        let (mut objects, mut found) = (Objects::new(Body::from_stream(body)), Vec::new());
        while let Some(object) = objects.next().await? {
            found.push(object);
        }
        Ok(found)
    }

    #[tokio::test]
    async fn objects_are_found_however_the_body_is_cut() {
        let wanted = [r#"{"a":{"b":"}\"{\\"}}"#, "{}", "x", r#"{"cut":"#];
        let text = format!(" {}\r\n{}{}\n{}", wanted[0], wanted[1], wanted[2], wanted[3]);
        for chunk in 1..=text.len() {
            assert_eq!(objects_in(&text, chunk).await.unwrap(), wanted, "{chunk}");
        }
    }

    #[tokio::test]
    async fn the_limit_holds_for_each_object_and_not_for_the_body() {
        let half = format!("{{{}}}", " ".repeat(REQUEST_BYTES_MAX / 2));
        assert_eq!(objects_in(&half.repeat(3), 1 << 16).await.unwrap().len(), 3);
        let refused = objects_in(&format!("{{{half}{half}{half}}}"), 1 << 16).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: request is too large");
    }
}
