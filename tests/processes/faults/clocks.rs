//! Wrong wall clocks under real nodes. Each node gets its own clock from libfaketime.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_cli::local::{LocalCluster, LocalClusterSpec};
use quorate_client::Client;
use quorate_types::access::Role;
use quorate_types::queue::ScopedName;
use quorate_types::schedule::ScheduleSpec;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::view::TaskView;
use quorate_types::{GroupId, NodeId, TaskSpec, TaskState, Time};

use crate::harness::{
    QUORATE, TIMEOUT, agent, client, cluster_spec, create_cluster_of, http, start_all, until_async,
};
use crate::mounts::need;

const HOUR: Duration = Duration::from_secs(3_600);
const DAY_S: i64 = 86_400;

/// A wrapper around `quorate` whose nodes read the error of their wall clock from a file.
pub(crate) struct FakeClock {
    dir: PathBuf,
    pub(crate) program: PathBuf,
}

impl FakeClock {
    /// Writes the wrapper into `dir`. Only the nodes for which [`Self::set`] was called before
    /// their start get a fake clock.
    pub(crate) fn new(dir: &Path, quorate: &str) -> Result<Self, String> {
        let folders = fs::read_dir("/usr/lib").map_err(|error| error.to_string())?.flatten();
        let mut libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
        let library = libraries.find(|file| file.exists()).ok_or("install libfaketime")?;
        let (program, dir) = (dir.join("quorate-fake-clock"), dir.to_owned());
        let script = format!(
            "#!/bin/sh\nfor file in '{}'/clock-node-*; do\n  \
             case \"$*\" in *\"${{file##*/clock-}}/\"*)\n    export LD_PRELOAD='{}' \
             FAKETIME_TIMESTAMP_FILE=\"$file\" FAKETIME_CACHE_DURATION=1 \
             FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1;;\n  esac\ndone\nexec '{quorate}' \"$@\"\n",
            dir.display(),
            library.display()
        );
        fs::write(&program, script).map_err(|error| error.to_string())?;
        let mode = fs::Permissions::from_mode(0o700);
        fs::set_permissions(&program, mode).map_err(|error| error.to_string())?;
        Ok(Self { dir, program })
    }

    /// Sets how far a node's clock is ahead. A running node sees the change within two seconds.
    pub(crate) fn set(&self, node: u64, seconds: i64) {
        let next = self.dir.join("next-clock");
        fs::write(&next, format!("{seconds:+}\n")).expect("writable");
        fs::rename(next, self.dir.join(format!("clock-node-{node}"))).expect("writable");
    }

    /// Sets the clock of the running node at `url` ahead, and waits until its `Date` header shows
    /// that. The header never goes back.
    async fn jump_ahead(&self, node: u64, url: &str, seconds: i64) {
        self.set(node, seconds);
        let http = http();
        let has_jumped = async || {
            let response = http.get(format!("{url}/healthz")).send().await.ok()?;
            let date = response.headers().get("date")?.to_str().ok()?;
            let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok()?;
            let date = Time::from_millis(u64::try_from(date.as_millisecond()).ok()?);
            is_near(date, seconds).then_some(())
        };
        until_async("the node's clock jumps", has_jumped).await;
    }
}

pub(crate) fn now() -> Time {
    Time::ZERO + SystemTime::UNIX_EPOCH.elapsed().expect("after 1970")
}

/// Whether `time` is about `seconds` from now. The margin covers a whole test on a slow machine.
pub(crate) fn is_near(time: Time, seconds: i64) -> bool {
    let expected = now().0.saturating_add_signed(seconds * 1_000_000);
    Duration::from_micros(time.0.abs_diff(expected)) < HOUR / 4
}

async fn start(dir: &Path, nodes: u8) -> Option<(FakeClock, LocalCluster)> {
    let clock = need("libfaketime", FakeClock::new(dir, QUORATE))?;
    (1..=nodes).for_each(|node| clock.set(node.into(), 0));
    let agents = vec![vec![agent("echo-1", "dev-echo", 4)]];
    let spec = LocalClusterSpec { agents, ..cluster_spec(&dir.join("cluster"), nodes) };
    let mut cluster = create_cluster_of(&clock.program, &spec);
    start_all(&mut cluster).await;
    Some((clock, cluster))
}

fn echo() -> TaskSpec {
    TaskSpec { capabilities: vec!["echo".to_owned()], ..TaskSpec::default() }
}

async fn submit(client: &Client, spec: TaskSpec) -> TaskView {
    let id = client.submit(spec).await.expect("accepted").id;
    client.task(id, Linearizable).await.expect("the task").task
}

async fn complete(client: &Client, spec: TaskSpec) -> TaskView {
    let id = client.submit(spec).await.expect("accepted").id;
    let is_completed = async || {
        let task = client.task(id, Linearizable).await.ok()?.task;
        (task.state == TaskState::Completed).then_some(task)
    };
    until_async("the task completes", is_completed).await
}

/// Asserts that a deadline in an hour is accepted, and that a task due in an hour waits. The
/// clocks are `seconds` ahead.
pub(crate) async fn assert_appointments(client: &Client, seconds: i64) {
    let in_an_hour = Time(now().0.saturating_add_signed(seconds * 1_000_000)) + HOUR;
    let later = submit(client, TaskSpec { not_before: Some(in_an_hour), ..echo() }).await;
    // Tasks start in order, so the first one would have run before this one.
    let dated = complete(client, TaskSpec { deadline: Some(in_an_hour), ..echo() }).await;
    assert!(is_near(dated.created, seconds), "created at {}", dated.created);
    let later = client.task(later.id, Linearizable).await.expect("the task").task;
    assert_eq!((later.state, later.attempts), (TaskState::Queued, 0));
}

/// Waits until a node's `quorate_clock_skew_seconds` is about `seconds`.
async fn await_skew(client: &Client, seconds: i64) {
    let shows_skew = async || {
        let page = client.metrics().await.ok()?;
        let value = page.lines().find_map(|line| line.strip_prefix("quorate_clock_skew_seconds "));
        ((value?.parse::<f64>().ok()? - seconds as f64).abs() < 60.0).then_some(())
    };
    until_async("the skew metric", shows_skew).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak suite: processes"]
async fn wrong_clock_of_the_leader_moves_nothing() {
    let dir = tempfile::tempdir().expect("a folder");
    let Some((clock, mut cluster)) = start(dir.path(), 3).await else { return };
    let all = client(cluster.urls(), cluster.token());
    let leader = async || all.cluster().await.ok()?.first()?.groups.first()?.leader;
    let leader = until_async("a leader", leader).await.0;
    let index = usize::try_from(leader - 1).expect("an index");
    let url = cluster.urls().remove(index);
    let token = all.create_token("hourly", Role::Admin, &[], Some(HOUR)).await.expect("a token");
    let at_leader = client([url.clone()], &token.token);

    clock.jump_ahead(leader, &url, DAY_S).await;
    assert_appointments(&all, 0).await;
    for seconds in [DAY_S, 0, -DAY_S] {
        clock.set(leader, seconds);
        // The token has not expired at that node either.
        await_skew(&at_leader, seconds).await;
        assert_appointments(&all, 0).await;
    }
    // The node starts with a clock that is behind that of its last start.
    cluster.kill_node(index).expect("the node runs");
    cluster.start_node(index).expect("started");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    let transfer = async || all.move_leader(GroupId::SYSTEM, Some(NodeId(leader))).await.ok();
    until_async("the node leads again", transfer).await;
    assert_appointments(&all, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_of_a_single_node_follows_its_clock_back() {
    let dir = tempfile::tempdir().expect("a folder");
    let Some((clock, mut cluster)) = start(dir.path(), 1).await else { return };
    let client = client(cluster.urls(), cluster.token());
    let finished = complete(&client, echo()).await;
    let schedule = ScheduleSpec::new("tick", "* * * * * *", echo());
    client.add_schedule(&schedule).await.expect("added");
    let id = ScopedName::new("default", "tick");

    // The jump is longer than the retention of the finished task.
    for seconds in [2 * DAY_S, 0] {
        clock.set(1, seconds);
        let fires = async || {
            let last = client.schedule(&id, Linearizable).await.ok()?.last?;
            is_near(last, seconds).then_some(())
        };
        until_async("the schedule fires by the node's clock", fires).await;
        assert_appointments(&client, seconds).await;
    }
    cluster.kill_node(0).expect("the node runs");
    cluster.start_node(0).expect("started");
    cluster.wait_all_ready(TIMEOUT).await.expect("ready");
    assert_appointments(&client, 0).await;
    let kept = client.task(finished.id, Linearizable).await.expect("the result is retained").task;
    assert_eq!(kept, finished);
}
