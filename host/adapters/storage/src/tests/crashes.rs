//! Tests that the in-memory disk behaves like a real one, which the other tests rely on.

use bytes::Bytes;
use quorate_types::{Disk, DiskFile, OpenMode};

use super::sim;
use crate::MemoryDisk;

#[test]
fn unsynced_sectors_survive_independently() {
    for kept in 0..8_u32 {
        sim(async {
            let disk = MemoryDisk::new();
            let file = disk.open("file", OpenMode::New).await.expect("new");
            file.write_and_sync(0, Bytes::from(vec![1; 1500])).await.expect("durable");
            disk.sync_dir("").await.expect("durable");
            // The end of one sector, a whole one, and the beginning of a third.
            file.write_at(400, Bytes::from(vec![2; 800])).await.expect("written");
            let mut sector = 0;
            let crashed = disk.crash_keeping(|| {
                sector += 1;
                kept & (1 << (sector - 1)) != 0
            });
            assert_eq!(sector, 3);
            let mut expected = vec![1; 1500];
            for (nth, range) in [400..512, 512..1024, 1024..1200].into_iter().enumerate() {
                if kept & (1 << nth) != 0 {
                    expected[range].fill(2);
                }
            }
            assert_eq!(crashed.bytes("file"), Some(expected), "{kept:03b}");
        });
    }
}

#[test]
fn disk_fills_to_last_byte() {
    sim(async {
        let disk = MemoryDisk::new();
        let file = disk.open("file", OpenMode::New).await.expect("new");
        disk.fill_after(10);
        file.write_at(0, Bytes::from_static(b"0123456789")).await.expect("fits");
        file.write_at(3, Bytes::from_static(b"over")).await.expect("overwrites need no space");
        let full = file.write_at(10, Bytes::from_static(b"x")).await.expect_err("the disk is full");
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
        file.set_len(4).await.expect("truncated");
        assert_eq!(disk.bytes("file"), Some(b"012o".to_vec()));
    });
}
