//! Go's `net/http`, files and arguments in the agent template.

use super::can_build;
use super::origin::Setup;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn go_agent_uses_net_http_files_and_arguments() {
    // The mock server is written in Python.
    if !can_build("go") || !can_build("python") {
        return;
    }
    let setup = Setup::build("go").await;
    setup.deploy("probe", "--http $allowed --mount assets:/data --arg -v --arg x --memory 64MiB");

    for (input, expected) in [
        ("get $plain/hello", "200 hello None"),
        ("get $secure/gzip", "200 unzipped"),
        ("get $plain/empty", "204 "),
        ("get $plain/other", "404 missing"),
        ("transport $secure/moved", "200 hello owl"),
        ("post-empty $plain", "200 0 00000000"),
        ("post $secure", "200 3000000 29f419fb"),
        ("upload $plain", "200 chunked 8c118145"),
        ("download $plain", "one\ntwo\n"),
        // This body is larger than the agent's memory.
        ("count $plain/mebibytes/100", "104857600"),
        ("parallel $plain/meet/3", "[200 met 200 met 200 met]"),
        ("abandon $plain/hello", "collected"),
        ("httptest", "404 404 page not found\n"),
        ("temp scratch", "scratch"),
        ("read /data/note.txt", "mounted"),
        ("args", "[-v x]"),
    ] {
        setup.assert_answers(input, expected).await;
    }

    for (input, kind, cause) in [
        ("get $denied", "denied", "the host must be allowed"),
        ("post $denied", "denied", "the host must be allowed"),
        ("get $closed", "refused", "Connection refused"),
        ("post $closed", "refused", "Connection refused"),
        ("get $untrusted", "untrusted", "certificate"),
        ("get $plain/cut-length", "cut", "unexpected EOF"),
        ("get $plain/cut-chunks", "cut", "unexpected EOF"),
        ("timeout $plain/silent", "timeout", "deadline exceeded"),
        ("timeout $plain/stalled", "timeout", "deadline exceeded"),
        ("header-timeout $plain/silent", "timeout", "timeout"),
        ("cancel $plain/silent", "cancelled", "context canceled"),
        ("cancel $plain/stalled", "cancelled", "context canceled"),
        ("post-broken $plain", "other", "out of biscuits"),
        ("client-certificate $secure", "unsupported", "client certificate"),
        ("guarded-dialer $plain", "unsupported", "no sockets"),
        ("dial localhost:$port", "unsupported", "no sockets"),
        ("dial-tcp 127.0.0.1:$port", "unsupported", "no sockets"),
    ] {
        setup.assert_catches(input, kind, cause).await;
    }

    setup.deploy("timeless", "--grant http --http $allowed");
    assert_eq!(setup.ask("timeless", "transport $secure/hello").await, "200 hello owl");
    setup.deploy("offline", "--grant log");
    let answer = setup.ask("offline", "get $plain/hello").await;
    assert!(answer.starts_with("denied: "), "{answer}");
}
