//! Python's HTTP clients, asyncio, files and packages in the agent template.

use std::fs;
use std::path::Path;

use futures::future::join_all;

use super::origin::Setup;
use super::{can_build, done, quorate};
use crate::cli::plugins::{guest, succeeds, tool};
use crate::harness::assert_mentions;

/// Functions of the guest, which take a URL, a body and a timeout.
const CLIENTS: [&str; 4] = ["with_urllib", "with_requests", "with_httpx", "with_async_httpx"];

/// One test, because compiling the component takes longer than all checks.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: toolchains"]
async fn python_agent_uses_http_clients_asyncio_and_files() {
    if !can_build("python") {
        return;
    }
    let setup = Setup::build("python").await;
    setup.deploy("probe", "--http $allowed --mount assets:/data --arg -v --arg x");

    // This package has both native wheels and a pure one.
    let wheel = setup.probe.dir.join("target/packages/charset_normalizer-3.5.3.dist-info/WHEEL");
    assert_mentions(&fs::read_to_string(wheel).expect("installed"), &["py3-none-any"]);

    assert_requests_succeed(&setup).await;
    assert_failures_are_the_usual_errors(&setup).await;
    assert_standard_library_works(&setup).await;

    setup.deploy("timeless", "--grant http --http $allowed");
    for client in CLIENTS {
        assert_eq!(setup.ask("timeless", &format!("{client}('$secure/hello')")).await, "hello owl");
    }

    // The server answers only once all 100 instances are waiting for it.
    setup.deploy("many", "--http $allowed --concurrency 100");
    let calls = (0..100).map(|_call| setup.ask("many", "with_requests('$plain/meet/100')"));
    assert_eq!(join_all(calls).await, ["met"; 100]);
}

async fn assert_requests_succeed(setup: &Setup) {
    for (input, expected) in [
        ("$client('$plain/hello')", "hello owl"),
        ("$client('$secure/moved')", "hello owl"),
        ("$client('$plain/empty')", ""),
        ("$client('$plain', b'')", "0 00000000"),
        ("$client('$secure', b'owl' * 10**6)", "3000000 29f419fb"),
        ("$client('$plain/lockstep', lockstep([b'one', b'two'], '$plain'))", "chunked 8c118145"),
        ("lockstep($client('$plain/lockstep'), '$plain')", "one\ntwo\n"),
        ("sum(map(len, $client('$plain/mebibytes/20')))", "20971520"),
    ] {
        for client in CLIENTS {
            setup.assert_answers(&input.replace("$client", client), expected).await;
        }
    }

    for (input, expected) in [
        ("requests.get('$secure/gzip').text", "unzipped"),
        ("httpx.get('$secure/gzip').text", "unzipped"),
        ("load('gzip').open(urlopen('$secure/gzip')).read()", "b'unzipped'"),
        ("urlopen('$secure/hello', context=load('ssl').create_default_context()).status", "200"),
        ("asyncio.run(gather('$plain/meet/3', 3))", "met met met"),
        // Together, these responses exceed an instance's limit of open resources.
        ("abandon('$plain/hello', 300)", "collected"),
    ] {
        setup.assert_answers(input, expected).await;
    }
}

async fn assert_failures_are_the_usual_errors(setup: &Setup) {
    let unconnected = ["URLError", "ConnectionError", "ConnectError"];
    let cut = ["IncompleteRead", "ChunkedEncodingError", "RemoteProtocolError"];
    for (arguments, [urllib, requests, httpx], cause) in [
        ("'$denied'", unconnected, "the host must be allowed"),
        ("'$denied', bytes(3_000_000)", unconnected, "the host must be allowed"),
        ("'$closed'", unconnected, "connection refused"),
        ("'$closed', bytes(3_000_000)", unconnected, "connection refused"),
        ("'$untrusted'", ["URLError", "SSLError", "ConnectError"], "certificate verify failed"),
        ("'$plain/other'", ["HTTPError", "HTTPError", "HTTPStatusError"], "Not Found"),
        ("'$plain/cut-length'", cut, "closed before the response was complete"),
        ("'$plain/cut-chunks'", cut, "closed before the response was complete"),
        ("'$plain/silent', None, 0.2", ["TimeoutError", "ReadTimeout", "ReadTimeout"], "timed out"),
        (
            "'$plain/stalled', None, 2",
            ["TimeoutError", "ConnectionError", "ReadTimeout"],
            "timed out",
        ),
    ] {
        for (client, kind) in CLIENTS.into_iter().zip([urllib, requests, httpx, httpx]) {
            setup.assert_catches(&format!("{client}({arguments})"), kind, cause).await;
        }
    }

    for (input, kind, cause) in [
        ("urlopen('$plain/cut-length').read(9)", "IncompleteRead", "closed before"),
        ("asyncio.run(asyncio.wait_for(gather('$plain/silent', 2), 0.2))", "TimeoutError", ""),
        ("httpx.get('$plain', proxy='$closed')", "ConnectError", "cannot choose a proxy"),
        ("requests.get('$secure', cert='/data/note.txt')", "SSLError", "cannot present"),
        ("load('socket').create_connection(('localhost', $port))", "PermissionError", "no sockets"),
        ("asyncio.run(asyncio.open_connection('localhost', $port))", "PermissionError", "sockets"),
        ("load('socket').socket()", "PermissionError", "Permission denied"),
    ] {
        setup.assert_catches(input, kind, cause).await;
    }
}

async fn assert_standard_library_works(setup: &Setup) {
    for (input, expected) in [
        (
            "load('datetime').datetime(2020, 7, 1, tzinfo=load('zoneinfo').ZoneInfo('Europe/Oslo'))",
            "2020-07-01 00:00:00+02:00",
        ),
        ("temporary_files()", "(b'file', 'folder', [])"),
        ("Path('/data/note.txt').read_text()", "mounted"),
        ("load('sys').argv[1:]", "['-v', 'x']"),
        ("load('argparse').ArgumentParser().parse_known_args()[1]", "['-v', 'x']"),
        ("asyncio.run(asyncio.sleep(0.01, 'awake'))", "awake"),
        ("asyncio.run(asyncio.to_thread(len, 'owl'))", "3"),
        ("'я'.encode('koi8-r').hex()", "d1"),
    ] {
        setup.assert_answers(input, expected).await;
    }
}

#[test]
#[ignore = "soak suite: toolchains"]
fn python_build_names_the_package_that_needs_native_code() {
    if !can_build("python") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    done(folder.path(), &["plugin", "new", "native", "--lang", "python", "--world", "agent"]);
    let dir = folder.path().join("native");
    fs::write(dir.join("requirements.txt"), "rpds-py==0.27.1").expect("written");
    fs::write(dir.join("shout.py"), "import rpds").expect("written");

    let output = quorate(&dir, &["plugin", "build"]);
    assert_eq!(output.status.code(), Some(1));
    assert_mentions(
        &String::from_utf8_lossy(&output.stderr),
        &["the package `rpds-py` needs the native module `rpds.rpds`", "external worker"],
    );
}

/// Importing requests leaves a stale network handle in the snapshot, which the host must tolerate.
#[test]
#[ignore = "soak suite: toolchains"]
fn python_without_our_runtime_gets_a_catchable_error() {
    const SOURCE: &str = r#"
import encodings.idna, requests
def shout(url):
    try:
        return requests.get(url).text
    except requests.ConnectionError as error:
        return f"caught {error}"
"#;
    if !can_build("python") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    done(folder.path(), &["plugin", "new", "plain", "--lang", "python", "--world", "agent"]);
    let dir = folder.path().join("plain");
    let requirements = guest("python-clients/requirements.txt");
    fs::copy(requirements, dir.join("requirements.txt")).expect("copied");
    fs::write(dir.join("shout.py"), SOURCE).expect("written");

    // This build installs the packages and the compiler, and prints the compiler's path.
    let printed = String::from_utf8(quorate(&dir, &["plugin", "build"]).stderr).expect("text");
    let compiler = printed.split(' ').find(|word| word.ends_with("/bin/componentize-py"));
    let compiler = compiler.expect(&printed);
    let installed = Path::new(compiler).ancestors().nth(2).expect("the tool's folder");
    let arguments = "-d wit -w agent componentize working -p . -p target/packages -o bare.wasm";
    succeeds(tool(compiler, &dir, &[]).args(arguments.split(' ')).env("PYTHONPATH", installed));

    let server = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", server.local_addr().expect("bound"));
    let output = quorate(&dir, &["plugin", "run", "bare.wasm", "--input", &url]);
    assert!(output.status.success(), "{output:?}");
    assert_mentions(&String::from_utf8_lossy(&output.stdout), &["caught", "Permission denied"]);
}
