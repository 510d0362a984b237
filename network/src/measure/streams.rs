//! Measures TCP from one host to another. Each stream has its own thread, so that the daemon's heartbeats are late only if the
//! network delays them.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::thread;
use std::time::Duration;

use pvc_model::cluster_test::rules::Streams;
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

/// Those of live migrations, which firewalls between the hosts let pass. libvirt takes the lowest free one.
const PORTS: RangeInclusive<u16> = 49152..=49215;
const ROUND_TRIPS: usize = 5;
const PARALLEL: usize = 8;
const CONNECTIONS: usize = ROUND_TRIPS + 1 + PARALLEL;
const SEND_FOR: Duration = Duration::from_secs(1);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);
const SINK_TIMEOUT: Duration = Duration::from_secs(20);
const BUFFER_BYTES: usize = 256 << 10;

/// Returns the port. It closes after the connections of one [`send`].
pub async fn open_sink(address: IpAddr, senders: Vec<IpAddr>) -> io::Result<u16> {
    let addresses = Vec::from_iter(PORTS.rev().map(|port| SocketAddr::new(address, port)));
    let listener = TcpListener::bind(&addresses[..]).await?;
    let port = listener.local_addr()?.port();
    let accept = async move {
        let mut left = CONNECTIONS;
        while left > 0 {
            let (stream, peer) = listener.accept().await?;
            if senders.contains(&peer.ip()) {
                let stream = stream.into_std()?;
                thread::Builder::new().spawn(move || count(stream))?;
                left -= 1;
            }
        }
        io::Result::Ok(())
    };
    // The sender reports what has failed.
    tokio::spawn(timeout(SINK_TIMEOUT, accept));
    Ok(port)
}

/// Answers with the number of bytes that have arrived.
fn count(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(PROGRESS_TIMEOUT))?;
    let began = Instant::now();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut total = 0;
    while began.elapsed() < SINK_TIMEOUT {
        match stream.read(&mut buffer)? {
            0 => return stream.write_all(&u64::to_be_bytes(total)),
            length => total += length as u64,
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

pub async fn send(sink: SocketAddr) -> io::Result<Streams> {
    let send = move || {
        let mut round_trip = Duration::MAX;
        for _ in 0..ROUND_TRIPS {
            let began = Instant::now();
            let _stream = TcpStream::connect_timeout(&sink, PROGRESS_TIMEOUT)?;
            round_trip = round_trip.min(began.elapsed());
        }
        let round_trip_us = round_trip.as_micros() as u64;
        Ok(Streams { round_trip_us, one_mbit: mbit(sink, 1)?, eight_mbit: mbit(sink, PARALLEL)? })
    };
    spawn_blocking(send).await?
}

fn mbit(sink: SocketAddr, streams: usize) -> io::Result<u64> {
    let began = Instant::now();
    let bytes: u64 = thread::scope(|scope| {
        let threads = Vec::from_iter((0..streams).map(|_| scope.spawn(|| stream(sink, began))));
        let panicked = |_| io::Error::other("a stream's thread has panicked");
        threads.into_iter().map(|thread| thread.join().map_err(panicked)?).sum::<io::Result<u64>>()
    })?;
    Ok(bytes * 8 / began.elapsed().as_micros() as u64)
}

fn stream(sink: SocketAddr, began: Instant) -> io::Result<u64> {
    let mut stream = TcpStream::connect_timeout(&sink, PROGRESS_TIMEOUT)?;
    stream.set_write_timeout(Some(PROGRESS_TIMEOUT))?;
    stream.set_read_timeout(Some(PROGRESS_TIMEOUT))?;
    let buffer = vec![0; BUFFER_BYTES];
    let mut total = [0; 8];
    let mut transfer = || {
        while began.elapsed() < SEND_FOR {
            stream.write_all(&buffer)?;
        }
        stream.shutdown(Shutdown::Write)?;
        stream.read_exact(&mut total)
    };
    transfer().map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => {
            io::Error::other("the stream hangs, as it does when large packets are lost")
        }
        _ => error,
    })?;
    Ok(u64::from_be_bytes(total))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn a_sink_counts_only_for_its_sender() {
        let port = open_sink(LOOPBACK, vec![LOOPBACK]).await.unwrap();
        let streams = send(SocketAddr::new(LOOPBACK, port)).await.unwrap();
        assert!(streams.one_mbit > 0 && streams.eight_mbit > 0, "{streams:?}");

        let port = open_sink(LOOPBACK, vec![Ipv4Addr::new(127, 0, 0, 2).into()]).await.unwrap();
        send(SocketAddr::new(LOOPBACK, port)).await.unwrap_err();
    }
}
