//! Buffers the reads of a busy socket. rustls reads 4 to 16 KiB at a time, so a bulk transfer would spend its time in system calls.
//! An idle connection has no buffer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

const BUFFER_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub(crate) struct ReadAhead<S> {
    pub socket: S,
    buffer: Vec<u8>,
    consumed: usize,
    /// The last read of the socket got all that it had room for.
    busy: bool,
}

impl<S> ReadAhead<S> {
    pub fn new(socket: S) -> Self {
        ReadAhead { socket, buffer: Vec::new(), consumed: 0, busy: false }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.consumed == this.buffer.len() {
            this.consumed = 0;
            if !std::mem::take(&mut this.busy) {
                this.buffer = Vec::new();
                ready!(Pin::new(&mut this.socket).poll_read(cx, out))?;
                this.busy = out.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut buffer = std::mem::take(&mut this.buffer);
            buffer.clear();
            buffer.reserve_exact(BUFFER_BYTES);
            this.busy = ready!(poll_read_buf(Pin::new(&mut this.socket), cx, &mut buffer))? >= BUFFER_BYTES;
            this.buffer = buffer;
        }
        let length = out.remaining().min(this.buffer.len() - this.consumed);
        out.put_slice(&this.buffer[this.consumed..][..length]);
        this.consumed += length;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn bursts_arrive_unchanged_and_leave_no_buffer() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut sender, socket) = tokio::io::duplex(4 * BUFFER_BYTES);
        let mut reader = ReadAhead::new(socket);
        let mut buffered = 0;
        for _ in 0..50 {
            let mut burst = vec![0; random.random_range(1..4 * BUFFER_BYTES) >> random.random_range(0..12)];
            random.fill(&mut burst[..]);
            sender.write_all(&burst).await.unwrap();
            let mut received: Vec<u8> = Vec::new();
            while received.len() < burst.len() {
                let mut piece = vec![0; random.random_range(1..20_000)];
                let length = reader.read(&mut piece).await.unwrap();
                received.extend(&piece[..length]);
                buffered += reader.buffer.len();
            }
            assert_eq!(received, burst);
            assert!(tokio::task::unconstrained(reader.read_u8()).now_or_never().is_none());
            assert_eq!(reader.buffer.capacity(), 0);
        }
        assert!(buffered > 0);
        drop(sender);
        assert_eq!(reader.read(&mut [0; 8]).await.unwrap(), 0);
    }
}
