//! Accepts HTTP/2 requests whose `:authority` is no host and port.
//!
//! ```text
//! client ─bytes→ frames ─HEADERS→ hpack ─:authority→ huffman     same bytes, same length ─→ HTTP server
//! ```
//!
//! etcd's Go clients send authorities such as `127.0.0.1:2379/` or `#initially=[127.0.0.1:2379]`. etcd
//! never looks at them; the HTTP/2 library of this server resets such a stream (PROTOCOL_ERROR) and has no
//! option to do otherwise. Nothing here uses the authority either, so this adapter overwrites a value that
//! the library would refuse with one that it accepts.
//!
//! Promise: the stream keeps its length, and a replaced value keeps its encoded *and* its decoded length. So
//! frames stay as they are, the server's HPACK table has the size that the client expects, and a later
//! reference into that table finds the accepted value. No HPACK table is needed here. Only the start of a
//! header frame that arrived in part is kept back, at most 16 KiB per connection; other bytes are not copied.
//!
//! Not here: validation. HTTP/1.1, and HTTP/2 that does not parse, pass unchanged, and the server checks them.
//! So does an authority that is empty, or that is split over a HEADERS and a CONTINUATION frame.
//!
//! Source: RFC 9113, sections 4.1, 6.2 and 8.3.1; RFC 7541.

mod frames;
mod hpack;
mod huffman;
#[cfg(test)]
mod server_tests;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use frames::{Frames, Walked};

/// A client's connection, with authorities that the HTTP/2 server accepts.
#[derive(Debug)]
pub struct AuthorityFilter<S> {
    stream: S,
    frames: Frames,
    next: Next,
}

/// Where the next bytes come from.
#[derive(Debug)]
enum Next {
    /// The client, straight into the reader's buffer.
    Stream,
    /// The client: the rest of a frame that must be seen as a whole. The first `filled` bytes are there.
    Rest { frame: Vec<u8>, filled: usize },
    /// A frame that was seen as a whole.
    Whole(Bytes),
}

impl<S> AuthorityFilter<S> {
    /// Reads from and writes to `stream`.
    pub fn new(stream: S) -> Self {
        Self { stream, frames: Frames::default(), next: Next::Stream }
    }

    /// Keeps back `start`, a frame of which `missing` bytes have not arrived.
    fn keep(&mut self, start: &[u8], missing: usize) {
        let mut frame = Vec::with_capacity(start.len() + missing);
        frame.extend_from_slice(start);
        frame.resize(start.len() + missing, 0);
        self.next = Next::Rest { frame, filled: start.len() };
    }
}

impl<S: AsyncRead + Unpin> AuthorityFilter<S> {
    /// Reads into `buf`. Ready with false: all that was read is kept back.
    fn poll_stream(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<bool>> {
        let start = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        let fresh = &mut buf.filled_mut()[start..];
        let Walked { passed, missing } = self.frames.walk(fresh);
        if missing > 0 {
            self.keep(&fresh[passed..], missing);
            buf.set_filled(start + passed);
        }
        Poll::Ready(Ok(passed > 0 || missing == 0))
    }

    /// Reads more of the frame that is kept back.
    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Next::Rest { frame, filled } = &mut self.next else { return Poll::Ready(Ok(())) };
        let mut rest = ReadBuf::new(&mut frame[*filled..]);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut rest))?;
        let (read, missing) = (rest.filled().len(), rest.remaining());
        *filled += read;
        if read > 0 && missing > 0 {
            return Poll::Ready(Ok(()));
        }
        let mut frame = std::mem::take(frame);
        frame.truncate(frame.len() - missing);
        // At the stream's end the server gets the part that there is.
        match if read > 0 { self.frames.walk(&mut frame).missing } else { 0 } {
            0 => self.next = Next::Whole(frame.into()),
            missing => self.keep(&frame, missing),
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFilter<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            match &mut this.next {
                Next::Stream => {
                    if ready!(this.poll_stream(cx, buf))? {
                        return Poll::Ready(Ok(()));
                    }
                }
                Next::Rest { .. } => ready!(this.poll_rest(cx))?,
                Next::Whole(frame) => {
                    buf.put_slice(&frame.split_to(frame.len().min(buf.remaining())));
                    if !frame.has_remaining() {
                        this.next = Next::Stream;
                    }
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityFilter<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
