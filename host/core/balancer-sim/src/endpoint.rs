//! A simulated endpoint with limited concurrency, a bounded queue and load samples.

use std::collections::VecDeque;

use quorate_types::LoadSample;

/// Queue limit per endpoint; further requests are refused. The last queued request waits 160 ms at
/// full speed, and longer than the callers' timeout at a tenth of that speed.
const QUEUE_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Started,
    Queued,
    Refused,
}

/// One endpoint. Requests are identified by number.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    slots: u32,
    speed_permille: u64,
    serving: u32,
    waiting: VecDeque<usize>,
    busy_us: u64,
    latency_us: u64,
    success_ppm: u32,
}

impl Endpoint {
    pub(crate) fn new(slots: u32, speed_permille: u64) -> Self {
        Self {
            slots,
            speed_permille,
            serving: 0,
            waiting: VecDeque::new(),
            busy_us: 0,
            latency_us: 0,
            success_ppm: 1_000_000,
        }
    }

    pub(crate) fn submit(&mut self, request: usize) -> Admission {
        if self.serving < self.slots {
            Admission::Started
        } else if self.waiting.len() < QUEUE_MAX {
            self.waiting.push_back(request);
            Admission::Queued
        } else {
            Admission::Refused
        }
    }

    pub(crate) fn duration_us(&self, work_us: u64) -> u64 {
        work_us * 1_000 / self.speed_permille
    }

    pub(crate) fn start(&mut self, duration_us: u64) {
        self.serving += 1;
        self.busy_us += duration_us;
    }

    /// Finishes a request `took_us` after its submission, and returns the next queued one. Updates
    /// the moving averages as a node does for its hosted agents.
    pub(crate) fn end(&mut self, took_us: u64, ok: bool) -> Option<usize> {
        self.serving -= 1;
        self.latency_us = match self.latency_us {
            0 => took_us,
            latency_us => latency_us - latency_us / 8 + took_us / 8,
        };
        let success_ppm = self.success_ppm - self.success_ppm / 8 + if ok { 125_000 } else { 0 };
        self.success_ppm = success_ppm.min(1_000_000);
        self.waiting.pop_front()
    }

    /// Removes an abandoned request from the queue. A request that has started keeps running.
    pub(crate) fn give_up(&mut self, request: usize) {
        self.waiting.retain(|waiting| *waiting != request);
    }

    pub(crate) fn reading(&self) -> LoadSample {
        let in_flight = self.serving + u32::try_from(self.waiting.len()).unwrap_or(u32::MAX);
        let load = 10 * in_flight / self.slots;
        LoadSample { in_flight, load, latency_us: self.latency_us, success_ppm: self.success_ppm }
    }

    pub(crate) const fn busy_us(&self) -> u64 {
        self.busy_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_start_queue_or_are_refused() {
        let mut endpoint = Endpoint::new(2, 500);
        assert_eq!(endpoint.duration_us(10), 20, "half the speed, twice the time");
        for request in 0..2 {
            assert_eq!(endpoint.submit(request), Admission::Started);
            endpoint.start(20);
        }
        for request in 2..2 + QUEUE_MAX {
            assert_eq!(endpoint.submit(request), Admission::Queued);
        }
        assert_eq!(endpoint.submit(99), Admission::Refused);
        endpoint.give_up(2);
        assert_eq!(endpoint.end(20, true), Some(3), "the second in the queue is now the first");
        assert_eq!((endpoint.reading().in_flight, endpoint.busy_us()), (15, 40));
    }

    #[test]
    fn load_sample_tracks_latency_and_success() {
        let mut endpoint = Endpoint::new(4, 1_000);
        let idle = LoadSample { success_ppm: 1_000_000, ..LoadSample::default() };
        assert_eq!(endpoint.reading(), idle);
        endpoint.start(800);
        assert_eq!(endpoint.reading().load, 2, "a quarter of 10, rounded down");
        endpoint.end(800, true);
        endpoint.start(1_600);
        endpoint.end(1_600, false);
        let reading = endpoint.reading();
        assert_eq!((reading.latency_us, reading.success_ppm), (900, 875_000));
    }
}
