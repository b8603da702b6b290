//! A command that is repeated changes only what it names.

use serde_json::{Value, json};

use super::shared::Shell;

#[test]
fn second_deploy_keeps_what_it_does_not_name() {
    let shell = Shell::open("redeploy");
    let deploy = |flags: &str| {
        shell.run(&format!("quorate agent deploy dev-echo --no-wait -o json {flags}")).is(0)
    };
    shell.run("printf s3cret | quorate secret set KEY --file -").is(0);
    let flags = "--replicas 3 --on zone=a --grant log --grant http --secret KEY \
                 --http example.org --env A=1 --fresh";
    let mut expected = deploy(flags).json()["spec"].take();

    let changed = deploy("--concurrency 4 --env B=2").says("changes concurrency: 1 -> 4");
    expected["slots"] = json!(4);
    expected["env"] = json!({ "A": "1", "B": "2" });
    assert_eq!(changed.json()["spec"], expected);
    assert!(!changed.err.contains("replicas:"), "{changed:?}");
    assert!(changed.err.contains("changes env: sets B\n"), "{changed:?}");
    deploy("").says("already has this plugin and these settings");

    let widened = deploy("--http public --tcp DB.test:1 --tcp db.test:2");
    let spec = &widened.says("changes http: example.org -> public").json()["spec"];
    assert_eq!(
        [&spec["http"], &spec["http_public"], &spec["tcp"]],
        [&json!([]), &json!(true), &json!(["db.test:1", "db.test:2"])]
    );
    let spec = &deploy("--http example.org --unset tcp=DB.test:1").json()["spec"];
    assert_eq!([&spec["http_public"], &spec["tcp"]], [&Value::Null, &json!(["db.test:2"])]);
    shell.run("quorate agent deploy dev-echo --tcp db.test").is(2).says("HOST:PORT");

    let narrowed = deploy("--grant log --unset http --unset env=A --unset secret --unset fresh");
    let spec = &narrowed.says("changes env: removes A\n").json()["spec"];
    assert_eq!(
        [&spec["grants"], &spec["http"], &spec["env"], &spec["secrets"], &spec["fresh"]],
        [&json!(["log"]), &json!([]), &json!({ "B": "2" }), &Value::Null, &json!(false)]
    );
    shell.run("quorate agent deploy dev-echo --unset grant=log").is(2).says("as a whole");

    let replaced = deploy("--replace --replicas 0").says("changes grants: log -> default");
    let spec = replaced.json()["spec"].take();
    assert_eq!([&spec["on"], &spec["slots"]], [&json!({}), &json!(1)]);
    shell.run("quorate agent undeploy dev-echo --no-wait").is(0);
}

#[test]
fn second_quota_set_keeps_what_it_does_not_name() {
    let shell = Shell::open("requota");
    let set = |flags: &str| shell.run(&format!("quorate quota set accounts {flags}"));
    set("--key 'account/*' --ordered").is(0);

    set("--key 'account/*' --waiting 9").is(0).prints("9 waiting, ordered");
    set("--waiting 5").is(0).prints("each key account/*: 5 waiting, ordered");
    set("--unset key").is(2).says("--ordered needs --key");
    assert!(!set("--unset ordered").is(0).prints("5 waiting").out.contains("ordered"));
}

#[test]
fn apply_keeps_the_count_that_its_file_omits() {
    let shell = Shell::open("reapply");
    let apply = |keys: &str| {
        let entry = format!("[[deployment]]\nname = 'echo'\nplugin = 'dev-echo'\n{keys}\n");
        shell.write("setup.toml", &entry);
        shell.run("quorate apply -f setup.toml --no-wait").is(0);
        shell.run("quorate agent deployments echo -o json").is(0).json()["spec"]["replicas"].take()
    };

    assert_eq!(apply(""), 1);
    shell.run("quorate agent scale echo 3 --no-wait").is(0);
    assert_eq!(apply(""), 3);
    assert_eq!(apply("concurrency = 2"), 3);
    assert_eq!(apply("replicas = 0"), 0);
}

#[test]
fn second_policy_apply_keeps_its_config_and_its_rule() {
    let shell = Shell::open("repolicy");
    let apply = |flags: &str| {
        shell.run(&format!("quorate policy apply -n repolicy --soak 0 {flags}")).is(0);
        let file = shell.run("quorate export out --force >&2 && cat out/setup.toml").is(0).out;
        [file.contains("choices"), file.contains("refused>5%")]
    };

    assert_eq!(
        apply(r#"peak-ewma --config '{"choices": 3}' --rollback-if 'refused>5%'"#),
        [true; 2]
    );
    assert_eq!(apply("peak-ewma"), [true; 2]);
    assert_eq!(apply("peak-ewma --rollback-if none"), [true, false]);
    assert_eq!(apply("peak-ewma --config ''"), [false; 2]);
}
