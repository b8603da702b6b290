//! Tests of sending snapshots in chunks to a scripted peer.

use parking_lot::Mutex;
use quorate_sim_runtime::{SimInstant, SimRuntime};
use quorate_storage::{MemoryDisk, Snapshots};
use quorate_types::{GroupId, Index, Network, SendError, Term};

use super::*;
use crate::rpc::message::Frame;
use crate::settings::Profile;
use crate::snapshot::send::{ActiveSends, OutgoingBody};
use crate::types::SnapshotMeta;

const PEER: NodeId = NodeId(2);
/// Time per chunk at the test's rate limit.
const CHUNK_DURATION: Duration = Duration::from_millis(10);

/// Accepts every frame and sends the next scripted reply.
#[derive(Clone, Default)]
struct MockPeer(Arc<Mutex<MockState>>);

#[derive(Default)]
struct MockState {
    outbox: Option<Arc<Outbox<SimRuntime>>>,
    answers: Vec<Received>,
    send_errors: Vec<SendError>,
    /// The offset and length of each chunk.
    chunks: Vec<(u64, usize)>,
}

impl Network for MockPeer {
    fn send(&self, to: NodeId, _lane: Lane, frame: Bytes) -> Result<(), SendError> {
        let Frame { id, message, .. } = Frame::decode(&frame).expect("whole");
        let Message::Chunk(Chunk { offset, data, .. }) = message else { panic!("{message:?}") };
        let mut state = self.0.lock();
        if let Some(error) = state.send_errors.pop() {
            return Err(error);
        }
        state.chunks.push((offset, data.len()));
        if state.answers.is_empty() {
            return Ok(());
        }
        let (answer, outbox) = (state.answers.remove(0), state.outbox.clone());
        drop(SimRuntime::spawn(async move {
            outbox.expect("it is there").complete(to, id, Message::Received(answer));
        }));
        Ok(())
    }
}

impl MockPeer {
    fn answering(answers: &[Received]) -> (Self, Client<SimRuntime>) {
        let peer = Self::default();
        let outbox = Outbox::new(GroupId(0), peer.clone(), 1);
        peer.0.lock().outbox = Some(Arc::clone(&outbox));
        peer.0.lock().answers = answers.to_vec();
        let timing = Profile::Default.timing();
        let snapshot_bytes_per_s = 100 * to_u64(CHUNK_BYTES);
        let factory = ClientFactory { outbox, timing, snapshot_bytes_per_s };
        let client = factory.client(PEER.0, Lane::Append, Duration::from_secs(1));
        (peer, client)
    }

    fn chunks(&self) -> Vec<(u64, usize)> {
        self.0.lock().chunks.clone()
    }
}

async fn outgoing(body: Bytes) -> Snapshot {
    let store = Snapshots::open(MemoryDisk::new()).await.expect("a fresh disk");
    let meta =
        quorate_storage::SnapshotMeta { index: Index(1), term: Term(1), membership: Bytes::new() };
    store.write(GroupId(0), meta, body).await.expect("written");

    let (_meta, reader) = store.open_latest(GroupId(0)).await.expect("read").expect("there is one");
    let sending = Arc::<ActiveSends>::default().start();
    let body = OutgoingBody::open(reader, sending).await.expect("valid");
    Snapshot { meta: SnapshotMeta::default(), snapshot: SnapshotBody::Outgoing(body) }
}

/// Sends 3.5 chunks to a scripted peer and checks the rate limit. Returns whether the snapshot was
/// installed, and the chunks sent.
fn send(answers: &[Received]) -> (bool, Vec<(u64, usize)>) {
    SimRuntime::with_seed(1).block_on(async {
        let (peer, client) = MockPeer::answering(answers);
        let body = Bytes::from(vec![7; 3 * CHUNK_BYTES + CHUNK_BYTES / 2]);
        let snapshot = outgoing(body).await;
        let (vote, started) = (Vote::new_committed(1, 1), SimInstant::now());
        let sent = client.send_snapshot(vote, snapshot, CHUNK_RETRY).await;
        let chunks = peer.chunks();
        let waits = u32::try_from(chunks.len()).expect("few").saturating_sub(2);
        assert_eq!(started.elapsed(), waits * CHUNK_DURATION, "after the head and the first piece");
        (sent.is_ok_and(|answer| answer.vote == vote), chunks)
    })
}

#[test]
fn snapshot_is_sent_in_chunks_from_peer_offset() {
    let (chunk_bytes, half) = (CHUNK_BYTES as u64, CHUNK_BYTES / 2);
    let whole = 3 * chunk_bytes + half as u64;
    let installed = Received::Installed(Vote::new_committed(1, 1));
    let upto = |chunks: &[u64]| -> Vec<Received> {
        chunks.iter().map(|chunk| Received::Upto(chunk * chunk_bytes)).collect()
    };
    let all = [upto(&[0, 1, 2, 3]), vec![installed]].concat();
    let [first, second, third] = [0, 1, 2].map(|chunk| (chunk * chunk_bytes, CHUNK_BYTES));
    let (head, last) = ((0, 0), (3 * chunk_bytes, half));
    assert_eq!(send(&all), (true, vec![head, first, second, third, last]));
    let some = [upto(&[2, 3]), vec![installed]].concat();
    assert_eq!(send(&some), (true, vec![head, third, last]), "resumed after two chunks");
    let dropped = upto(&[0, 1, 2, 2]);
    assert_eq!(send(&dropped), (false, vec![head, first, second, third]), "one did not arrive");
    assert_eq!(send(&[Received::Upto(whole)]), (false, vec![head]), "there is no more");
    assert_eq!(send(&[Received::Refused]), (false, vec![head]));
}

#[test]
fn waits_for_disconnected_peer_and_retries_full_lane() {
    SimRuntime::with_seed(1).block_on(async {
        let vote = Vote::new_committed(1, 1);
        let answers = [Received::Upto(0), Received::Upto(0), Received::Installed(vote)];
        let (peer, client) = MockPeer::answering(&answers);
        let send = async || {
            let body = Bytes::from_static(b"state");
            let snapshot = outgoing(body).await;
            client.send_snapshot(vote, snapshot, CHUNK_RETRY).await.is_ok()
        };
        peer.0.lock().send_errors = vec![SendError::Unconnected; 50];
        let started = SimInstant::now();
        assert!(!send().await, "the first attempt fails");
        assert_eq!((started.elapsed(), peer.chunks().len()), (50 * BACKOFF, 1));
        peer.0.lock().send_errors = vec![SendError::Full; 3];
        assert!(send().await);
        assert_eq!(peer.chunks().len(), 3);
    });
}

#[test]
fn chunk_is_resent_until_timeout() {
    SimRuntime::with_seed(1).block_on(async {
        let (peer, client) = MockPeer::answering(&[]);
        let data = Bytes::from_static(b"state");
        let chunk = Chunk { transfer: 1, offset: 0, total: 5, head: None, data, sum: 0 };
        assert_eq!(client.backoff().and_then(|mut backoff| backoff.next()), Some(BACKOFF));
        let started = SimInstant::now();
        assert!(client.send_chunk(chunk, 3 * CHUNK_RETRY).await.is_err());
        assert_eq!((started.elapsed(), peer.chunks().len()), (3 * CHUNK_RETRY, 3));
    });
}
