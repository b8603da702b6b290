use std::time::Duration;

use super::*;

const GOOD: &str = r#"
    [cluster]
    id = "c"
    [node]
    id = 1
    data_dir = "data"
    key_file = "key"
    listen = "127.0.0.1:1"
    [[member]]
    id = 1
    name = "one"
    peer = "p"
    address = "127.0.0.1:1"
    [api]
    listen = "127.0.0.1:2"
    token_file = "token"
"#;

fn refused(text: &str) -> String {
    NodeConfig::parse(Path::new("node.toml"), text, &[]).expect_err("must be refused").to_string()
}

#[test]
fn unknown_key_suggests_closest_match() {
    let text = GOOD.replace("data_dir", "data_dri");
    let message = refused(&text);
    assert!(message.contains("`node.data_dri`; did you mean `node.data_dir`?"), "{message}");
    let message = refused(&GOOD.replace("[api]", "[apis]"));
    assert!(message.contains("`apis`; did you mean `api`?"), "{message}");
}

#[test]
fn invalid_values_are_reported() {
    let message = refused(&GOOD.replace("id = 1\n    data_dir", "id = 7\n    data_dir"));
    assert!(message.contains("node 7 is not among the members"), "{message}");
    let message = refused(&GOOD.replace("id = \"c\"", "id = \"c\"\nshards = 65"));
    assert!(message.contains("cluster.shards is 65; it must be from 1 to 64"), "{message}");
    let agent = "\n[[agent]]\nname = \"a\"\nplugin = \"echo\"\nweight = 1000001\n";
    let message = refused(&format!("{GOOD}{agent}"));
    assert!(message.contains("weight 1000001; it must be from 0 to 1000000"), "{message}");
    let agent = "\n[[agent]]\nname = \"a\"\nplugin = \"echo\"\nlabels = { 'a b' = 'c' }\n";
    let message = refused(&format!("{GOOD}{agent}"));
    assert!(message.contains("agent `a`: ") && message.contains("label"), "{message}");
    let message = refused(&format!("{GOOD}\n[plugins]\nmemory_mib = 100"));
    assert!(message.contains("memory_mib is 100; it must be at least 256"), "{message}");
    let message = refused(&GOOD.replace("[api]", "[api]\ntls_cert = 'cert.pem'"));
    assert!(message.contains("must be set together"), "{message}");
    let message = refused(&GOOD.replace("id = 1", "id = 0"));
    assert!(message.contains("`one` has id 0"), "{message}");
    let same = "\n[[member]]\nid = 2\nname = \"two\"\npeer = \"q\"\naddress = \"127.0.0.1:1\"\n";
    let message = refused(&format!("{GOOD}{same}"));
    assert!(message.contains("two members have the address 127.0.0.1:1"), "{message}");
}

#[test]
fn voter_count_is_checked_only_at_bootstrap() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("node.toml");
    let another = "\n[[member]]\nid = 2\nname = \"two\"\npeer = \"q\"\naddress = \"127.0.0.1:3\"\n";
    std::fs::write(&file, format!("{GOOD}{another}")).expect("writable");
    // Reading must succeed without a data directory, because recovery reads the file too.
    let config = NodeConfig::read(&file).expect("valid");
    let message = config.check_initial_voters(&file).expect_err("two voters").to_string();
    for fragment in ["cluster member add", "cluster recover", "cluster member replace"] {
        assert!(message.contains(fragment), "no `{fragment}` in: {message}");
    }
    std::fs::create_dir(dir.path().join("data")).expect("writable");
    std::fs::write(dir.path().join("data/identity"), "").expect("writable");
    config.check_initial_voters(&file).expect("the cluster already exists");
}

#[test]
fn join_is_read_under_both_of_its_stored_names() {
    // `quorate dev` has written config files with either key.
    for key in ["join", "joins"] {
        let message = refused(&GOOD.replace("[node]", &format!("[node]\n{key} = true")));
        assert!(message.contains("needs at least one other [[member]]"), "{message}");
    }
}

#[test]
fn valid_file_is_accepted() {
    let config = NodeConfig::parse(Path::new("node.toml"), GOOD, &[]).expect("valid");
    assert_eq!((config.id(), config.members.len()), (NodeId(1), 1));
}

/// A file that sets every table.
fn complete() -> String {
    let agent = "[[agent]]\nname = \"a\"\nplugin = \"a.wasm\"\n[[supervisor]]\nagents = [\"a\"]";
    let oidc = "[oidc]\nissuer = 'https://issuer.example'\naudience = 'quorate'\n\
                rules = [{ value = 'staff', role = 'viewer' }]";
    format!(
        "{GOOD}\n{oidc}\n[raft]\n[gossip]\n[discovery]\n[telemetry]\n[council]\ndir = \"council\"\n[plugins]\n{agent}\n"
    )
}

fn parsed(text: &str) -> NodeConfig {
    NodeConfig::parse(Path::new("node.toml"), text, &[]).expect(text)
}

/// The complete file with `key` set in `table`, in place of any earlier value.
fn with(table: &str, key: &str, value: &str) -> String {
    let mut file: toml::Table = complete().parse().expect("TOML");
    let mut section = file.get_mut(table).unwrap_or_else(|| panic!("add [{table}] to the sample"));
    if section.is_array() {
        section = &mut section[0];
    }
    let value: toml::Value = value.parse().expect("a value");
    section.as_table_mut().expect("a table").insert(key.to_owned(), value);
    file.to_string()
}

/// The keys that the error for an unknown one lists.
fn valid_keys(text: &str) -> Vec<String> {
    let message = refused(text);
    let (_, keys) = message.split_once("valid keys are: ").expect(&message);
    keys.split(", ").map(str::to_owned).collect()
}

#[test]
fn every_numeric_key_is_a_count_or_takes_the_shared_grammar() {
    const COUNTS: [&str; 16] = [
        "open_tasks_max",
        "archived_tasks_max",
        "id",
        "voters",
        "shards",
        "threads",
        "slots",
        "weight",
        "crashes",
        "connections_max",
        "watches_max",
        "sessions_max",
        "fanout",
        "ttl",
        "max_keys",
        "sample_ratio",
    ];
    let spellings = [
        ("_ms", ["45000", "'45000'", "'0m45s'", "'45 s'", "'0.75m'"]),
        ("_s", ["90", "'90'", "'1m30s'", "'90000ms'", "'1.5m'"]),
        ("completed_tasks_mib", ["96", "'96'", "'96MiB'", "'0.09375 GiB'", "'100663296B'"]),
        ("sessions_mib", ["96", "'96'", "'96MiB'", "'0.09375 GiB'", "'100663296B'"]),
        ("_mib", ["1536", "'1536'", "'1536MiB'", "'1.5 GiB'", "'1610612736B'"]),
        ("_bytes", ["1536", "'1536'", "'1536B'", "'1.5 KiB'", "'1.536kB'"]),
    ];
    let mut checked = 0;
    for table in valid_keys(&format!("qqqqqqqq = 1\n{GOOD}")) {
        for key in valid_keys(&with(&table, "qqqqqqqq", "1")) {
            let Some((_, forms)) = spellings.iter().find(|(unit, _)| key.ends_with(unit)) else {
                let number =
                    NodeConfig::parse(Path::new("node.toml"), &with(&table, &key, "1"), &[]);
                let message = number.err().map(|error| error.to_string()).unwrap_or_default();
                let is_numeric = !message.contains("invalid type");
                assert!(!is_numeric || COUNTS.contains(&key.as_str()), "{table}.{key} has no unit");
                continue;
            };
            let read = forms.map(|form| format!("{:?}", parsed(&with(&table, &key, form))));
            assert!(read.iter().all(|config| *config == read[0]), "{table}.{key}: {read:#?}");
            assert_ne!(read[0], format!("{:?}", parsed(&complete())), "{table}.{key} is ignored");
            let message = refused(&with(&table, &key, "'5 pages'"));
            assert!(message.contains(&format!("`{table}.{key}`: invalid ")), "{message}");
            checked += 1;
        }
    }
    assert!(checked >= 2, "{checked} keys were checked");
}

#[test]
fn trace_export_is_off_by_default_and_its_keys_are_checked() {
    assert!(parsed(GOOD).telemetry.otlp_endpoint.is_none());
    let collector = with("telemetry", "otlp_endpoint", "'http://localhost:4318'");
    assert!(parsed(&collector).telemetry.otlp_endpoint.is_some());
    for (value, ratio) in [("0.25", 0.25), ("'0.25'", 0.25), ("0", 0.0)] {
        assert_eq!(parsed(&with("telemetry", "sample_ratio", value)).telemetry.sample_ratio, ratio);
    }
    for (key, value) in [
        ("otlp_endpoint", "'localhost:4317'"),
        ("sample_ratio", "1.5"),
        ("sample_ratio", "nan"),
        ("sample_ratio", "'half'"),
    ] {
        let message = refused(&with("telemetry", key, value));
        assert!(message.contains(&format!("`telemetry.{key}`")), "{message}");
    }
}

#[test]
fn bare_numbers_keep_their_unit() {
    assert_eq!(parsed(&with("plugins", "memory_mib", "512")).plugins.memory_bytes, 512 << 20);
    assert_eq!(parsed(&with("plugins", "memory_mib", "'1GB'")).plugins.memory_bytes, 1_000_000_000);
    let window = |value| parsed(&with("supervisor", "within_s", value)).supervisors()[0].window;
    assert_eq!([window("7"), window("'500ms'")], [7_000, 500].map(Duration::from_millis));
}

#[test]
fn names_and_addresses_accept_ordinary_spellings() {
    for (table, key, clean, typed) in [
        ("raft", "profile", "'lan'", "'LAN'"),
        ("agent", "slots", "4", "'4'"),
        ("supervisor", "restart", "'rest'", "' Rest'"),
        ("api", "listen", "'127.0.0.1:9'", "'HTTP://localhost:9/ '"),
    ] {
        let [clean, typed] = [clean, typed].map(|value| parsed(&with(table, key, value)));
        assert_eq!(format!("{typed:?}"), format!("{clean:?}"));
    }
    let grants = |value| parsed(&with("agent", "grants", value)).agents[0].grants();
    assert_eq!(grants("['Log', ' HTTP']"), grants("['log', 'http']"));
    assert!(grants("['log']").is_ok());
    let message = refused(&with("raft", "profile", "'lam'"));
    assert!(message.contains("did you mean `lan`?"), "{message}");
    let message = refused(&with("node", "listen", "'db1'"));
    assert!(message.contains("the port is missing"), "{message}");
    let message = refused(&format!("raft = ['lan']\n{GOOD}"));
    assert!(message.contains("node.toml:1: `raft`: invalid type: array"), "{message}");
    parsed(&format!("\u{feff}{}", complete().replace('\n', "\r\n")));
}

#[test]
fn standby_cycles_are_refused_by_name() {
    let agent = |name: &str, primary: &str| {
        format!("\n[[agent]]\nname = '{name}'\nplugin = 'dev-echo'\nstandby_for = '{primary}'\n")
    };
    let message = refused(&format!("{GOOD}{}", agent("a", "a")));
    assert!(message.contains("cycle: `a` -> `a`"), "{message}");
    let message =
        refused(&format!("{GOOD}{}", agent("c", "a") + &agent("a", "b") + &agent("b", "a")));
    assert!(message.contains("cycle: `a` -> `b` -> `a`"), "{message}");
    let config = parsed(&format!("{GOOD}{}", agent("a", "elsewhere")));
    assert_eq!(config.agents[0].standby_for.as_deref(), Some("elsewhere"));
}

/// Resolves the complete file in `dir`, with `dir/home` as the home directory.
fn resolved(dir: &Path, table: &str, key: &str, path: &str) -> Result<NodeConfig, String> {
    let environment = |name: &str| match name {
        "HOME" => Some(dir.join("home").display().to_string()),
        "EMPTY" => Some(String::new()),
        _ => None,
    };
    let mut config = parsed(&with(table, key, &format!("'{path}'")));
    paths::resolve(&mut config, dir, &environment).map(|()| config)
}

#[test]
fn every_path_is_expanded_or_its_shell_syntax_is_named() {
    type Read = fn(NodeConfig) -> PathBuf;
    let keys: [(&str, &str, Read); 6] = [
        ("cluster", "secret_file", |config| config.cluster.secret_file.expect("set")),
        ("node", "data_dir", |config| config.node.data_dir),
        ("node", "key_file", |config| config.node.key_file),
        ("api", "token_file", |config| config.api.token_file.expect("set")),
        ("council", "dir", |config| config.council.expect("set").dir),
        ("agent", "plugin", |config| config.agents[0].plugin.clone().into()),
    ];
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::create_dir_all(dir.path().join("home/x")).expect("writable");
    for (table, key, read) in keys {
        let resolve = |path| resolved(dir.path(), table, key, path).map(read);
        for path in ["~/x", "$HOME/x", "${HOME}/x", "${UNSET:-~}/x", "home/x"] {
            assert_eq!(resolve(path), Ok(dir.path().join("home/x")), "{table}.{key} = {path}");
        }
        assert_eq!(resolve("a b/~/50%/$$"), Ok(dir.path().join("a b/~/50%/$")));
        for (path, cause) in [
            ("$UNSET/x", "variable UNSET"),
            ("$EMPTY/x", "variable EMPTY"),
            ("~bob/x", "`~USER`"),
            ("$(pwd)/x", "command substitution"),
            ("`pwd`/x", "command substitution"),
            ("%APPDATA%/x", "`%NAME%`"),
            ("${HOME/x", "without `}`"),
            ("x/*", "wildcard"),
            ("x/{a,b}", "braces"),
            ("a\\ b", "quoting"),
            ("x ", "blank"),
        ] {
            let message = resolve(path).expect_err(path);
            assert!(message.starts_with(&format!("{table}.{key}: ")), "{message}");
            assert!(message.contains(cause), "{message}");
        }
    }
}

#[test]
fn data_under_a_literal_tilde_is_never_left_behind() {
    let dir = tempfile::tempdir().expect("a directory");
    let data_dir = |path| resolved(dir.path(), "node", "data_dir", path).map(|it| it.node.data_dir);
    let fill = |path: &str| {
        std::fs::create_dir_all(dir.path().join(path)).expect("writable");
        std::fs::write(dir.path().join(path).join("identity"), "").expect("writable");
    };
    assert!(data_dir("").is_err_and(|message| message.contains("the path is empty")));
    for path in ["~/data", "$UNSET/data"] {
        fill(path);
        assert_eq!(data_dir(path), Ok(dir.path().join(path)));
    }
    fill("home/data");
    assert!(data_dir("~/data").is_err_and(|message| message.contains("ambiguous")));
    std::fs::remove_file(dir.path().join("~/data/identity")).expect("removable");
    assert_eq!(data_dir("~/data"), Ok(dir.path().join("home/data")));
}

#[test]
fn plugin_is_found_in_the_working_directory_or_beside_the_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let plugin = |path| resolved(dir.path(), "agent", "plugin", path).expect(path).agents.remove(0);
    assert_eq!(plugin("dev-echo").plugin, "dev-echo");
    assert_eq!(plugin("Cargo.toml").plugin, "Cargo.toml", "the test's working directory has one");
    assert_eq!(plugin("no-such-plugin").plugin, "no-such-plugin");
    std::fs::write(dir.path().join("a.wasm"), "").expect("writable");
    assert_eq!(Path::new(&plugin("a.wasm").plugin), dir.path().join("a.wasm"));
}

fn with_variables(text: &str, variables: &[(&str, &str)]) -> Result<NodeConfig, String> {
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let overrides = environment::overrides(variables);
    NodeConfig::parse(Path::new("node.toml"), text, &overrides).map_err(|error| error.to_string())
}

#[test]
fn every_key_of_a_single_table_has_a_variable() {
    let single = |table: &String| !["member", "agent", "supervisor"].contains(&table.as_str());
    let mut checked = 0;
    for table in valid_keys(&format!("qqqqqqqq = 1\n{GOOD}")).into_iter().filter(single) {
        for key in valid_keys(&with(&table, "qqqqqqqq", "1")) {
            if key == "joins" {
                continue;
            }
            // The variable has the effect of the same text in the file, be that an error or not.
            let variable = format!("QUORATE_{table}_{key}").to_uppercase();
            let outcome =
                |config: Result<NodeConfig, String>| config.ok().map(|it| format!("{it:?}"));
            let mut has_effect = false;
            for value in ["3", "true", "false", "512", "lan", "127.0.0.9:9", "https://a", "a=b"] {
                let from_file = with_variables(&with(&table, &key, &format!("'{value}'")), &[]);
                let from_variable = outcome(with_variables(&complete(), &[(&variable, value)]));
                assert_eq!(from_variable, outcome(from_file), "{variable}={value}");
                has_effect |= from_variable != outcome(with_variables(&complete(), &[]));
            }
            assert!(has_effect, "{variable}");
            checked += 1;
        }
    }
    assert!(checked >= 28, "{checked} keys were checked");
}

#[test]
fn variables_add_tables_and_are_named_in_errors() {
    let variables = [
        ("QUORATE_DISCOVERY_SEEDS", "a, b:9"),
        ("QUORATE_DISCOVERY_MDNS", "Yes"),
        ("QUORATE_NODE_ID", ""),
        ("QUORATE_API_PORT", "tcp://10.0.0.1:7400"),
        ("QUORATE_API_SERVICE_HOST", "10.0.0.1"),
    ];
    let discovery = with_variables(GOOD, &variables).expect("valid").discovery;
    assert_eq!(discovery.seeds.iter().map(Address::to_string).collect::<Vec<_>>(), ["a:1", "b:9"]);
    assert!(discovery.mdns);
    let message = with_variables(GOOD, &[("QUORATE_NODE_ID", "one")]).expect_err("no number");
    assert!(message.contains("node.toml: with QUORATE_NODE_ID: `node.id`: invalid"), "{message}");
}

#[test]
fn additional_issuers_are_distinct_and_strict() {
    for (keys, expected) in [
        ("issuer = 'https://ci.example', name = 'ci'", None),
        ("issuer = 'https://issuer.example', audience_claim = 'client_id'", None),
        ("issuer = 'https://ci.example'", Some("its own `name`")),
        ("issuer = 'https://ci.example', name = 'a:b'", Some("letters")),
        ("issuer = 'https://issuer.example'", Some("same issuer and audience")),
        ("issuer = 'http://ci.example', name = 'ci'", Some("https://")),
        ("issuer = 'https://ci.example', name = 'ci', claims = 'sub'", Some("unknown key")),
    ] {
        let rules = "rules = [{ value = 'a', role = 'viewer' }]";
        let list = format!("[{{ {keys}, audience = 'quorate', {rules} }}]");
        let in_file = with_variables(&with("oidc", "additional", &list), &[]);
        let in_variable = with_variables(&complete(), &[("QUORATE_OIDC_ADDITIONAL", &list)]);

        for error in [in_file.err(), in_variable.err()] {
            assert_eq!(error.is_some(), expected.is_some(), "{keys}: {error:?}");
            assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()), "{keys}");
        }
    }
}

#[test]
fn oidc_rules_are_strict_in_the_file_and_in_a_variable() {
    let table = format!("{GOOD}\n[oidc]\nissuer = 'https://issuer.example'\naudience = 'quorate'");
    let read = |rules: &str| {
        let in_file = with_variables(&format!("{table}\nrules = {rules}"), &[]);
        [in_file, with_variables(&table, &[("QUORATE_OIDC_RULES", rules)])]
    };

    for config in read("[{ value = 'cn=ci,dc=org', role = 'worker', namespaces = ['builds'] }]") {
        let rules = config.expect("valid").oidc.expect("a table").rules;
        assert!(rules[0].value == "cn=ci,dc=org" && rules[0].namespaces.contains("builds"));
    }

    for (rules, expected) in [
        // Skipping this key would give the role in every namespace.
        ("[{ value = 'ci', role = 'worker', namespace = ['builds'] }]", "unknown key"),
        ("[{ value = 'ci', role = 'worker', namespaces = [''] }]", "the namespace is empty"),
        ("[{ value = 'ci', role = 'root' }]", "operator"),
        ("[]", "at least one rule"),
    ] {
        for config in read(rules) {
            let message = config.expect_err(rules);
            assert!(message.contains(expected), "{message}");
        }
    }
}

#[test]
fn labels_are_a_table_or_pairs_and_a_variable_replaces_them() {
    let expected = Labels::from([("gpu".into(), "a100".into()), ("zone".into(), "b".into())]);
    for value in ["{ zone = 'b', gpu = 'a100' }", "['zone=b', 'gpu=a100']", "'zone = b, gpu=a100'"]
    {
        assert_eq!(parsed(&with("node", "labels", value)).node.labels, expected, "{value}");
    }
    let file = with("node", "labels", "{ old = 'x' }");
    let replaced = with_variables(&file, &[("QUORATE_NODE_LABELS", "gpu=a100,zone=b")]);
    assert_eq!(replaced.expect("valid").node.labels, expected);
    for (value, cause) in [("'gpu'", "write KEY=VALUE"), ("'a=1,a=2'", "two values"), ("'=1'", "")]
    {
        let message = refused(&with("node", "labels", value));
        assert!(message.contains("`node.labels`") && message.contains(cause), "{message}");
    }
}

#[test]
fn worker_joins_a_server_and_stays_out_of_the_council() {
    let worker = GOOD.replace("[node]", "[node]\nrole = 'worker'");
    assert!(refused(&worker).contains("at least one server"));
    let worker = worker + "[[member]]\nid = 2\nname = 'two'\npeer = 'q'\naddress = 'two:1'\n";
    assert!(parsed(&worker.replace("token_file", "credentials_file")).node.join);
    assert!(refused(&format!("{worker}[council]\ndir = 'c'")).contains("cannot be in the council"));
    assert!(refused(&GOOD.replace("token_file", "credentials_file")).contains("only for a node"));
    let after = |value| with("cluster", "remove_worker_after_s", value);
    assert_eq!(parsed(&after("0")).remove_worker_after(), None);
    assert_eq!(parsed(&after("'2m'")).remove_worker_after(), Some(Duration::from_secs(120)));
    assert!(refused(&after("'5ms'")).contains("at least 1 second"));
}

#[test]
fn task_limits_admit_a_million_by_default_and_are_never_zero() {
    let default = parsed(GOOD).task_limits();
    assert!(default.open_max > 1_000_000 && default.open_bytes_max > 1_000_000 * 256);
    assert_eq!(parsed(&with("cluster", "open_tasks_max", "5")).task_limits().open_max, 5);
    let large = parsed(&with("cluster", "open_tasks_mib", "'8GiB'"));
    assert_eq!(large.task_limits().open_bytes_max, 8 << 30);
    for key in [
        "open_tasks_max",
        "open_tasks_mib",
        "completed_tasks_mib",
        "archived_tasks_max",
        "sessions_mib",
    ] {
        assert!(refused(&with("cluster", key, "0")).contains(key));
    }
}

#[test]
fn api_uses_tls_off_loopback_and_advertises_the_node() {
    let config = |variables: &[(&str, &str)]| with_variables(GOOD, variables).expect("valid");
    assert_eq!(config(&[]).api_url(), "http://127.0.0.1:2");
    assert_eq!(config(&[]).api_hosts(), ["localhost", "127.0.0.1", "::1"]);
    let open = [("QUORATE_API_LISTEN", "10.0.0.1:2"), ("QUORATE_NODE_ADVERTISE", "Node-1")];
    assert_eq!(config(&open).api_url(), "https://node-1:2");
    assert_eq!(config(&open).own_member().address.to_string(), "node-1:1");
    let more =
        [("QUORATE_API_TLS", "false"), ("QUORATE_API_ALLOWED_HOSTS", "*.a.org, [fd00::1]:8")];
    let proxied = config(&[open, more].concat());
    assert_eq!(proxied.api_url(), "http://node-1:2");
    assert_eq!(proxied.api_hosts()[3..], ["node-1", "10.0.0.1", "*.a.org", "fd00::1"]);
}
