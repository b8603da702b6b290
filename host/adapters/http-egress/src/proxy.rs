//! Connects to a host, directly or through the node's forward proxy.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper::http::uri::Scheme;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use quorate_types::early_close::EarlyClose;
use quorate_types::service::ReplyFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tower_service::Service;

use crate::public::PublicFilter;
use crate::{CONNECT_TIMEOUT, dial};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A forward proxy, with the hosts that are reached without it.
#[derive(Clone, Debug)]
pub struct Proxy(Arc<Matcher>);

/// A proxy's URL that cannot be used. The message leaves it out, because it may hold a password.
#[derive(Debug, thiserror::Error)]
#[error("expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")]
pub struct InvalidProxy;

impl Proxy {
    /// Parses a proxy's URL. `except` has domains, addresses and networks, as `NO_PROXY` does.
    pub fn new(url: &str, except: &[String]) -> Result<Self, InvalidProxy> {
        let builder = || Matcher::builder().all(url.trim());
        let found = builder().build().intercept(&Uri::from_static("http://any.invalid"));
        if found.is_none_or(|proxy| proxy.uri().scheme() != Some(&Scheme::HTTP)) {
            return Err(InvalidProxy);
        }

        // Allowlists write `*.example.org`, which `NO_PROXY` spells without the star.
        let except = except.join(",").replace("*.", ".");
        Ok(Self(Arc::new(builder().no(except).build())))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot connect through the proxy")]
pub(crate) struct ProxyError(#[source] BoxError);

#[derive(Clone, Debug)]
pub(crate) struct Connector {
    tcp: HttpConnector,
    proxy: Option<Proxy>,
    /// Set if the connector may reach only public addresses.
    filter: Option<Arc<PublicFilter>>,
}

impl Connector {
    pub(crate) fn new(proxy: Option<Proxy>, filter: Option<PublicFilter>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        Self { tcp, proxy, filter: filter.map(Arc::new) }
    }

    fn proxy_for(&self, target: &Uri) -> Option<Intercept> {
        self.proxy.as_ref()?.0.intercept(target)
    }

    /// The value of `Proxy-Authorization` for a plain HTTP request.
    pub(crate) fn credential_for(&self, target: &Uri) -> Option<HeaderValue> {
        // A request in a tunnel would carry the credential to the host.
        if self.filter.is_some() {
            return None;
        }
        self.proxy_for(target)?.basic_auth().cloned()
    }

    async fn connect(mut self, target: Uri) -> Result<TokioIo<Socket>, BoxError> {
        if let Some(filter) = &self.filter {
            return Ok(Socket::wrap(self.connect_public(filter, &target).await?, false));
        }
        let Some(proxy) = self.proxy_for(&target) else {
            return Ok(Socket::wrap(self.tcp.call(target).await?, false));
        };

        let ends_at_proxy = target.scheme() != Some(&Scheme::HTTPS);
        let stream = if ends_at_proxy {
            self.tcp.call(proxy.uri().clone()).await.map_err(BoxError::from)
        } else {
            self.tunnel(&proxy, target).await
        };
        Ok(Socket::wrap(stream.map_err(ProxyError)?, ends_at_proxy))
    }

    /// Resolves the host once, and connects only to the addresses that the filter has admitted.
    async fn connect_public(
        &self,
        filter: &PublicFilter,
        target: &Uri,
    ) -> Result<TokioIo<TcpStream>, BoxError> {
        let host = target.host().unwrap_or_default();
        let default_port = if target.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 };
        let port = target.port_u16().unwrap_or(default_port);
        let found = dial::resolve(&dial::PUBLIC_LOOKUPS, host, port).await?;
        let addresses = filter.admit(host, found).await?;

        let Some(proxy) = self.proxy_for(target) else {
            return Ok(TokioIo::new(dial::connect(addresses, CONNECT_TIMEOUT).await?));
        };

        // The proxy would resolve a name again, so even plain HTTP gets a tunnel to an address.
        let mut result = Err("the host has no address".into());
        for address in addresses {
            result = self.tunnel(&proxy, address.to_string().parse()?).await;
            if result.is_ok() {
                break;
            }
        }
        Ok(result.map_err(ProxyError)?)
    }

    async fn tunnel(&self, proxy: &Intercept, target: Uri) -> Result<TokioIo<TcpStream>, BoxError> {
        let mut tunnel = Tunnel::new(proxy.uri().clone(), self.tcp.clone());
        if let Some(credential) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credential.clone());
        }
        Ok(tunnel.call(target).await?)
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Socket>;
    type Error = BoxError;
    type Future = ReplyFuture<Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        Box::pin(self.clone().connect(target))
    }
}

pub(crate) struct Socket {
    stream: TcpStream,
    close: EarlyClose,
    /// Whether requests must carry their whole URL.
    ends_at_proxy: bool,
}

impl Socket {
    fn wrap(stream: TokioIo<TcpStream>, ends_at_proxy: bool) -> TokioIo<Self> {
        let stream = stream.into_inner();
        TokioIo::new(Self { stream, close: EarlyClose::default(), ends_at_proxy })
    }
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        self.stream.connected().proxy(self.ends_at_proxy)
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        Poll::Ready(self.close.after_read(buffer.filled().len() - before))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let offered = parts.iter().map(|part| part.len()).sum();
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, parts));
        Poll::Ready(self.close.after_write(offered, written))
    }

    /// Otherwise hyper copies each body into a buffer of its own.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
