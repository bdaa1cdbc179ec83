//! The handshake that turns an HTTP/1 connection into a WebSocket.

use crate::http::calls::Client;
use crate::http::gateway::error_response;
use crate::http::listener::Role;
use crate::http::plain;
use detcd_server::admission::Permit;
use hyper::header::{
    AUTHORIZATION, COOKIE, HeaderMap, HeaderValue, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
    UPGRADE,
};
use hyper::{Method, Request, Response};
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tonic::Status;
use tonic::body::Body;

/// Browsers cannot set WebSocket headers, so they offer two subprotocols: this one and the token.
const BEARER: &str = "Bearer";

/// The outcome of a WebSocket upgrade request.
pub(crate) struct Handshake {
    pub(crate) response: Response<Body>,
    /// `None` if the upgrade was rejected.
    pub(crate) upgrade: Option<Upgrade>,
}

/// The RPC that a WebSocket will carry.
pub(crate) struct Upgrade {
    /// The equivalent POST request.
    pub(super) request: Request<()>,
    pub(super) permit: Permit,
    pub(super) is_client_streaming: bool,
    pub(super) message_bytes_max: usize,
}

/// Handles a WebSocket upgrade request on a gateway path. Returns `None` for any other request.
pub(crate) fn handshake<B>(
    client: &Client,
    request: &Request<B>,
    permit: &Permit,
) -> Option<Handshake> {
    if !request.headers().get(UPGRADE)?.as_bytes().eq_ignore_ascii_case(b"websocket") {
        return None;
    }
    let Role::Clients(_, Some(gateway)) = &client.listener.role else { return None };
    let method = gateway.method_at(request.uri().path())?;

    if let Some(response) = rejection(client, request) {
        return Some(Handshake { response, upgrade: None });
    }
    let mut response = match create_response_with_body(request, Body::empty) {
        Ok(response) => response,
        Err(error) => {
            let mut response = error_response(&Status::invalid_argument(error.to_string()));
            response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            return Some(Handshake { response, upgrade: None });
        }
    };

    // A browser fails the connection unless the server chooses one of its subprotocols.
    if subprotocols(request.headers()).next() == Some(BEARER) {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }

    let upgrade = Upgrade {
        request: as_post(request, client),
        permit: permit.clone(),
        is_client_streaming: method.is_client_streaming(),
        message_bytes_max: gateway.request_bytes_max(),
    };
    Some(Handshake { response, upgrade: Some(upgrade) })
}

/// Applies `--host-whitelist` and `--cors`.
fn rejection<B>(client: &Client, request: &Request<B>) -> Option<Response<Body>> {
    let policy = &client.listener.options.policy;
    if !client.is_secure
        && let Some(text) = policy.rejection(request)
    {
        return Some(plain::misdirected(text));
    }

    policy.origin_rejection(request, client.is_secure).as_ref().map(error_response)
}

/// Converts the handshake to the equivalent POST request, with its token in a header.
fn as_post<B>(request: &Request<B>, client: &Client) -> Request<()> {
    let mut post = Request::new(());
    *post.method_mut() = Method::POST;
    *post.uri_mut() = request.uri().clone();
    *post.headers_mut() = request.headers().clone();

    if let Some(token) = token(request.headers(), client)
        && let Ok(token) = HeaderValue::from_str(token)
    {
        post.headers_mut().insert(AUTHORIZATION, token);
    }
    post
}

/// Returns the token from the `token` cookie or, failing that, from the subprotocols, as in etcd.
fn token<'a>(headers: &'a HeaderMap, client: &Client) -> Option<&'a str> {
    // Browsers also send the cookie cross-origin, which would let another site act as the user.
    if client.listener.options.policy.is_trusted_origin(headers, client.is_secure) {
        let lines = headers.get_all(COOKIE).iter().flat_map(HeaderValue::to_str);
        let mut cookies = lines.flat_map(|line| line.split(';'));
        if let Some(token) = cookies.find_map(|cookie| cookie.trim().strip_prefix("token=")) {
            return Some(token.trim_matches('"'));
        }
    }

    subprotocols(headers).skip_while(|name| *name != BEARER).nth(1)
}

fn subprotocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().flat_map(HeaderValue::to_str);
    lines.flat_map(|line| line.split(',')).map(str::trim)
}
