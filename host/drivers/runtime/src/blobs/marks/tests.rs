//! The pairing of uploads with references.

use openraft_rt::AsyncRuntime;
use quorate_sim_runtime::SimRuntime;
use quorate_types::{Index, Time};

use super::*;
use crate::blobs::now;

const BLOB: Digest = Digest([7; 32]);

#[derive(Default)]
struct Server(Marks<<SimRuntime as AsyncRuntime>::Instant>);

impl Server {
    fn offer(&mut self, upload: u64) {
        self.0.add(now::<SimRuntime>(), UploadMark { digest: BLOB, upload, number: upload });
    }

    fn upload(&mut self, upload: u64, position: u64) {
        self.offer(upload);
        self.0.stamp(
            BLOB,
            upload,
            &UploadStamp { time: Time(0), positions: vec![Index(position)] },
        );
    }

    fn refer(&mut self, entry: u64) {
        self.refer_as(entry, UseKind::Input);
    }

    fn refer_as(&mut self, entry: u64, kind: UseKind) {
        self.0.note_use(0, BlobUse { blob: BLOB, kind, entry: Index(entry), time: Time(0) });
    }

    fn is_pending(&self) -> bool {
        self.0.contains(&BLOB)
    }
}

fn run(scenario: fn(Server)) {
    SimRuntime::with_seed(1).block_on(async move { scenario(Server::default()) });
}

#[test]
fn each_upload_needs_a_reference() {
    run(|mut server| {
        server.upload(1, 10);
        server.upload(2, 10);
        server.refer(11);
        assert!(server.is_pending());
        assert_eq!(server.0.take_obsolete(), []);

        server.refer(12);
        assert!(!server.is_pending());
        assert_eq!(server.0.take_obsolete().len(), 2);
    });
}

#[test]
fn uploads_may_arrive_out_of_order() {
    run(|mut server| {
        server.upload(1, 12);
        server.upload(2, 10);
        server.refer(11);
        server.refer(13);
        assert!(!server.is_pending());
    });
}

#[test]
fn old_references_do_not_count_on_a_lagging_server() {
    run(|mut server| {
        server.offer(1);
        server.refer(9);
        server.upload(1, 10);
        server.refer(10);
        assert!(server.is_pending());
    });
}

#[test]
fn reference_that_overtakes_the_stamp_counts() {
    run(|mut server| {
        server.offer(1);
        server.refer(11);
        assert!(server.is_pending());
        server.upload(1, 10);
        assert!(!server.is_pending());
    });
}

#[test]
fn repeated_offer_is_no_further_upload() {
    run(|mut server| {
        server.upload(1, 10);
        server.offer(1);
        server.offer(ANONYMOUS);
        server.refer(11);
        server.offer(1);
        assert!(!server.is_pending());
    });
}

#[test]
fn uploads_beyond_the_limit_stay_until_they_expire() {
    run(|mut server| {
        (1..=1000).for_each(|upload| server.upload(upload, 10));
        (11..1000).for_each(|entry| server.refer(entry));
        assert!(server.is_pending());

        server.0.expire(now::<SimRuntime>() + GRACE);
        assert_eq!(server.0.take_obsolete().len(), UPLOADS_MAX + 1);
    });
}

#[test]
fn mention_in_an_output_accounts_only_for_the_first_upload() {
    run(|mut server| {
        server.upload(1, 10);
        server.0.note_unreferenced(&BLOB);
        server.refer_as(11, UseKind::MaybeCopied);
        assert!(!server.is_pending());

        server.upload(2, 11);
        server.refer_as(12, UseKind::MaybeCopied);
        assert!(server.is_pending());
    });
}

impl Server {
    /// Learns from a server that has counted the references up to an entry.
    fn compare_with(&mut self, other: &Self, counted: u64) {
        let own = [(BLOB, self.0.uploads(&BLOB))].into();
        let Comparison { used, settled, .. } = other.0.compare(&own, vec![Index(counted)]);
        let stamp = UploadStamp { time: Time(0), positions: settled.positions };
        for upload in settled.uploads {
            self.0.stamp(BLOB, upload, &stamp);
        }
        self.0.remove_if_among(BLOB, &used);
    }
}

#[test]
fn missed_references_count_once_another_server_has_one_for_every_upload() {
    run(|mut server| {
        let mut other = Server::default();
        other.upload(1, 10);
        other.refer(11);
        server.upload(1, 10);
        server.upload(2, 11);

        server.compare_with(&other, 11);
        assert_eq!(server.0.uploads(&BLOB), [1, 2]);

        other.upload(2, 11);
        other.refer(12);
        server.compare_with(&other, 12);
        assert!(!server.is_pending());
        assert_eq!(server.0.take_obsolete().len(), 2);
    });
}

#[test]
fn copied_mark_counts_only_the_references_that_its_source_has_not() {
    run(|mut server| {
        let mut source = Server::default();
        source.upload(1, 10);
        source.refer(11);
        source.upload(2, 10);

        server.offer(2);
        server.compare_with(&source, 11);
        server.refer(11);
        assert!(server.is_pending());
        server.refer(12);
        assert!(!server.is_pending());
    });
}

#[test]
fn server_that_lacks_a_mark_learns_of_no_settled_upload() {
    run(|mut server| {
        let mut source = Server::default();
        source.upload(1, 10);
        source.upload(2, 10);

        server.offer(2);
        server.compare_with(&source, 10);
        server.refer(11);
        assert!(server.is_pending());
    });
}
