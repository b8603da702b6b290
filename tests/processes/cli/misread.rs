//! Input that is valid but probably mistaken, and commands that have no effect. Each gets a warning
//! on standard error, and keeps its exit code and its JSON.

use super::shared::Shell;

const CURL: &str = r#"curl -isS -H "authorization: Bearer $QUORATE_TOKEN""#;

#[test]
fn misleading_cron_expression_is_stored_with_a_warning() {
    let shell = Shell::open("cron-warnings");
    let add = |name: &str, cron: &str| {
        shell.run(&format!("quorate schedule add {name} -c a --paused -o json --cron {cron}")).is(0)
    };
    assert_eq!(add("step", "'*/90 * * * *'").says("`@every 90m`").json()["cron"], "*/90 * * * *");
    add("quartz", "'0 0 12 ? * 2'").says("Tuesday here, but Monday in Quartz");
    assert_eq!(add("plain", "'*/15 * * * 2'").err, "");
    let body = r#"{"name": "http", "cron": "*/90 * * * *", "paused": true, "task": {}}"#;
    let post = format!(r#"{CURL} "$QUORATE_URL/v1/schedules?namespace=cron-warnings" -d '{body}'"#);
    let post = format!("{post} -H 'content-type: application/json'");
    shell.run(&post).is(0).prints("201 Created").prints("quorate-warning: the step in `*/90`");
}

#[test]
fn full_names_wrapping_ranges_and_intervals_are_accepted() {
    const MINUTE: u64 = 60_000_000;
    let shell = Shell::open("cron-forms");
    let next = |name: &str, cron: &str| {
        let add = format!("quorate schedule add {name} -c a -o json --cron '{cron}'");
        let added = shell.run(&add).is(0).json();
        assert_eq!(added["cron"], cron);
        added["next"].as_u64().expect("a firing")
    };
    let monday = next("names", "0 0 9 * January Monday 2099");
    assert_eq!(monday, 4_071_286_800 * 1_000_000, "2099-01-05T09:00:00Z");
    let friday = next("ranges", "0 0 22-2 * * FRI-MON 2099");
    assert_eq!(friday, 4_070_995_200 * 1_000_000, "2099-01-02T00:00:00Z");
    assert_eq!(next("interval", "@every 90m") % (90 * MINUTE), 0);
    let zoned = "quorate schedule add zoned -c a --cron '@every 24h' --tz Asia/Tokyo";
    shell.run(zoned).is(0).says("no effect on `@every`");
    shell.run("quorate schedule add bare -c a --cron '@every 90'").is(2).says("a unit");
}
