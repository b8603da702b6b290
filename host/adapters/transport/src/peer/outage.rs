//! Detects the end of a network outage. TCP doubles its retransmission timeout while packets are
//! lost, so an old connection or dial stays idle for seconds after the path has returned.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::peer::Timeouts;
use crate::peer::probe::{Probe, probe};
use crate::peer::session::LastReceived;

/// A connection's path is probed once a ping is this late. TCP itself recovers quickly from a
/// shorter outage.
const LATE: Duration = Duration::from_millis(200);
/// The interval between probes during an outage, which bounds the delay of noticing its end.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the host at `address` accepts or refuses a connection.
pub(crate) async fn answer(address: SocketAddr, timeouts: Timeouts) -> Probe {
    tokio::select! {
        answer = repeat(address, PROBE_INTERVAL) => answer,
        // A distant host needs longer than the interval to answer.
        answer = async {
            sleep(PROBE_INTERVAL).await;
            repeat(address, timeouts.handshake).await
        } => answer,
    }
}

async fn repeat(address: SocketAddr, limit: Duration) -> Probe {
    loop {
        let next = Instant::now() + PROBE_INTERVAL;
        match probe(address, limit).await {
            Probe::NoAnswer => sleep_until(next).await,
            answer @ (Probe::Listening | Probe::Refused) => return answer,
        }
    }
}

/// Returns once a connection is still silent although an outage of its path has ended. A frozen
/// peer is no outage, because its operating system accepts connections.
pub(crate) async fn outlasted(address: SocketAddr, timeouts: Timeouts, last: Arc<LastReceived>) {
    let silence_max = timeouts.ping + LATE;
    loop {
        if let Some(wait) = silence_max.checked_sub(last.silence()) {
            sleep(wait + Duration::from_millis(1)).await;
        } else if probe(address, timeouts.probe).await != Probe::NoAnswer {
            sleep(silence_max).await;
        } else {
            answer(address, timeouts).await;
            if last.silence() > silence_max {
                return;
            }
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::{TcpSocket, TcpStream};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn answer_waits_for_the_end_of_an_outage() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        // Linux leaves a connect unanswered while the backlog is full.
        let mut waiting = Vec::new();
        while let Ok(stream) = timeout(PROBE_INTERVAL, TcpStream::connect(address)).await {
            waiting.push(stream);
        }
        let limit = Duration::from_secs(5);
        let timeouts = Timeouts { handshake: limit, probe: limit, steady: limit, ping: limit };
        let mut answer = std::pin::pin!(answer(address, timeouts));
        assert!(timeout(2 * PROBE_INTERVAL, &mut answer).await.is_err());
        drop(listener);
        assert_eq!(answer.await, Probe::Refused);
    }
}
