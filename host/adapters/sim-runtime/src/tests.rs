use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_rt::testing::Suite;
use openraft_rt::{AsyncRuntime as _, Instant as _};
use parking_lot::Mutex;

use super::*;

const N1: NodeId = NodeId(1);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[test]
fn passes_openraft_runtime_suite() {
    Suite::<SimRuntime>::test_all();
}

/// Runs ten tasks three times each, and returns their order and the schedule hash.
fn order(seed: u64) -> (Vec<u64>, u64) {
    let mut runtime = SimRuntime::with_seed(seed);
    let order = runtime.block_on(async {
        let order = Arc::new(Mutex::new(Vec::new()));
        let run = |name| {
            let order = Arc::clone(&order);
            SimRuntime::spawn(async move {
                for _ in 0..3 {
                    order.lock().push(name);
                    SimRuntime::sleep(ms(5)).await;
                }
            })
        };
        let tasks: Vec<_> = (0..10).map(run).collect();
        for task in tasks {
            task.await.unwrap();
        }
        let order = order.lock();
        order.clone()
    });
    (order, runtime.hash())
}

#[test]
fn seed_determines_schedule_and_hash() {
    assert_eq!(order(7), order(7));
    let orders: std::collections::BTreeSet<_> = (0..20).map(order).collect();
    assert_eq!(orders.len(), 20, "each seed gives a different order");
}

#[test]
fn task_uses_clock_of_its_node() {
    SimRuntime::with_seed(1).block_on(async {
        set_clock(N1, Clock { ahead_ns: 1_000, skew_ppm: 100_000, wall_off_us: -7 });
        let started = SimInstant::now();
        let (origin, spent) = spawn_at(N1, async {
            let started = SimInstant::now();
            // A task spawned by a node's task belongs to the same node.
            let inner = SimRuntime::spawn(async {
                SimRuntime::sleep(ms(110)).await;
                SimInstant::now()
            });
            (started, inner.await.unwrap() - started)
        })
        .await
        .unwrap();
        assert_eq!(spent, ms(110), "on the node's clock");
        assert_eq!(SimInstant::now() - started, ms(100), "in virtual time");
        assert_eq!(origin.0 - started.0, 1_000);
        let offset = wall(N1).since(wall(WORLD));
        assert_eq!(offset, ms(10) - Duration::from_micros(7));
        jump(N1, -2_000_000);
        assert_eq!(wall(WORLD).since(wall(N1)), ms(1_990) + Duration::from_micros(7));
    });
}

struct DropCounter(Arc<AtomicU64>);

impl Drop for DropCounter {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn kill_drops_all_tasks_of_node() {
    SimRuntime::with_seed(2).block_on(async {
        let (beats, drops) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let beat = |node| {
            let (beats, counts) = (Arc::clone(&beats), DropCounter(Arc::clone(&drops)));
            spawn_at(node, async move {
                let _counts = counts;
                loop {
                    beats.fetch_add(1, Ordering::Relaxed);
                    SimRuntime::sleep(ms(10)).await;
                }
            })
        };
        let handles = [beat(N1), beat(N1), beat(NodeId(2))];
        SimRuntime::sleep(ms(95)).await;
        assert_eq!(beats.load(Ordering::Relaxed), 30);
        kill(N1);
        assert_eq!(drops.load(Ordering::Relaxed), 2, "tasks are dropped immediately");
        SimRuntime::sleep(ms(100)).await;
        assert_eq!(beats.load(Ordering::Relaxed), 40, "the other node keeps running");
        let [first, second, _other] = handles;
        assert_eq!((first.await, second.await), (Err(JoinError::Killed), Err(JoinError::Killed)));
    });
}

#[test]
fn frozen_node_misses_no_wake() {
    SimRuntime::with_seed(3).block_on(async {
        let task = spawn_at(N1, async {
            SimRuntime::sleep(ms(10)).await;
            elapsed()
        });
        SimRuntime::sleep(ms(5)).await;
        freeze(N1);
        SimRuntime::sleep(ms(50)).await;
        thaw(N1);
        assert_eq!(task.await, Ok(ms(55)));
    });
}

#[test]
fn join_handle_reports_panic() {
    SimRuntime::with_seed(4).block_on(async {
        let ended = SimRuntime::spawn(async { panic!("on purpose") }).await;
        let error: JoinError = ended.unwrap_err();
        assert!(SimRuntime::is_panic(&error));
        assert_eq!(error, JoinError::Panicked("on purpose".to_owned()));
    });
}

#[test]
#[should_panic(expected = "deadlock")]
fn deadlock_panics() {
    SimRuntime::with_seed(5).block_on(std::future::pending::<()>());
}

#[test]
fn busy_loop_panics_and_records_last_steps() {
    let mut runtime = SimRuntime::with_seed(6);
    runtime.keep_steps();
    let spun = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        runtime.block_on(async {
            drop(spawn_at(N1, async {
                std::future::poll_fn(|context| {
                    context.waker().wake_by_ref();
                    std::task::Poll::<()>::Pending
                })
                .await;
            }));
            SimRuntime::sleep(ms(1)).await;
        });
    }));
    let message = spun.unwrap_err();
    assert!(message.downcast_ref::<String>().unwrap().contains(TIME_STALLED));
    let steps = runtime.take_steps();
    assert_eq!(steps.len(), 200, "only the last steps are recorded");
    assert!(steps[0].contains("n1") && steps[0].contains("tests.rs"), "{}", steps[0]);
}
