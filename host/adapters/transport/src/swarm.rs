//! Builds the libp2p swarm: TCP, noise and yamux, with connection limits, lanes, identify, ping
//! and mDNS.

pub(crate) mod behaviour;
pub(crate) mod handler;
pub(crate) mod lane_handshake;
pub(crate) mod socket;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::upgrade::Version;
use libp2p::core::{ConnectedPoint, Transport as _};
use libp2p::identity::Keypair;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::{Config, Executor, NetworkBehaviour, Swarm};
use libp2p::{connection_limits, identify, mdns, noise, ping, tcp, yamux};

use crate::join::JoinServer;
use crate::locator::Locator;
use crate::members::{Members, keypair_of};
use crate::options::{StartError, TransportOptions};
use crate::swarm::behaviour::Lanes;

/// Maximum streams per connection. Lanes need 14, ping 2 and identify 4; the rest allow reopening.
const STREAMS_MAX: usize = 64;

/// Maximum concurrent inbound handshakes. Each costs a key exchange (about 0.2 ms) and a socket; 60
/// nodes that start together stay below the limit.
const HANDSHAKES_MAX: u32 = 64;

/// Maximum connections per peer. One is in use and dials add two; the rest cover connections to a
/// vanished host, which close only after the TCP user timeout.
const CONNECTIONS_MAX: u32 = 16;

/// The interval between mDNS queries. Every node answers every query, including a starting node's.
const MDNS_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which an address from mDNS is tried without a new announcement.
const MDNS_TTL: Duration = Duration::from_secs(30);

/// The swarm's behaviours. `lanes` admits peers, so it precedes the protocols that send data.
#[derive(NetworkBehaviour)]
pub(crate) struct Behaviour {
    limits: connection_limits::Behaviour,
    pub(crate) lanes: Lanes,
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    mdns: Toggle<mdns::tokio::Behaviour>,
}

/// A swarm that does not listen yet. Call it on the runtime that will run it.
pub(crate) fn build_swarm(
    options: &TransportOptions,
    members: Arc<Members>,
    locator: Arc<Locator>,
    joins: Arc<JoinServer>,
    executor: impl Executor + Send + 'static,
) -> Result<Swarm<Behaviour>, StartError> {
    let key = keypair_of(&options.key);
    let noise = noise::Config::new(&key).map_err(|error| StartError::Setup {
        what: "the noise handshake",
        source: io::Error::other(error),
    })?;
    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(STREAMS_MAX);
    let transport = tcp::tokio::Transport::new(tcp::Config::new())
        .and_then(move |stream, endpoint: ConnectedPoint| async move {
            let stream = socket::limit(stream);
            if endpoint.is_dialer() { Ok(stream) } else { joins.divert(stream).await }
        })
        .upgrade(Version::V1Lazy)
        .authenticate(noise)
        .multiplex(yamux)
        .timeout(options.handshake_timeout)
        .and_then(move |(peer, muxer), endpoint: ConnectedPoint| {
            let checked = locator.check(peer, &endpoint);
            std::future::ready(checked.map(|()| (peer, StreamMuxerBox::new(muxer))))
        })
        .boxed();
    let config = Config::with_executor(executor)
        .with_substream_upgrade_protocol_override(Version::V1Lazy)
        // Effectively disabled: a connection must survive until its lanes keep it alive.
        .with_idle_connection_timeout(Duration::from_secs(u64::MAX));
    let behaviour = Behaviour::new(options, members, &key)
        .map_err(|source| StartError::Setup { what: "mDNS", source })?;
    Ok(Swarm::new(transport, behaviour, key.public().to_peer_id(), config))
}

impl Behaviour {
    fn new(options: &TransportOptions, members: Arc<Members>, key: &Keypair) -> io::Result<Self> {
        let limits = connection_limits::ConnectionLimits::default()
            .with_max_pending_incoming(Some(HANDSHAKES_MAX))
            .with_max_established_per_peer(Some(CONNECTIONS_MAX));
        let about = identify::Config::new("/quorate/1".to_owned(), key.public())
            .with_cache_size(0)
            .with_agent_version(concat!("quorate/", env!("CARGO_PKG_VERSION")).to_owned());
        let pings = ping::Config::new()
            .with_interval(options.ping.interval)
            .with_timeout(options.ping.timeout);
        let ip = options.listen.ip();
        let enable_ipv6 = ip.is_ipv6() && !ip.is_unspecified();
        let config = mdns::Config { ttl: MDNS_TTL, query_interval: MDNS_INTERVAL, enable_ipv6 };
        let mdns =
            options.mdns.then(|| mdns::tokio::Behaviour::new(config, key.public().to_peer_id()));
        Ok(Self {
            limits: connection_limits::Behaviour::new(limits),
            lanes: Lanes::new(members, options.handshake_timeout),
            identify: identify::Behaviour::new(about),
            ping: ping::Behaviour::new(pings),
            mdns: mdns.transpose()?.into(),
        })
    }
}
