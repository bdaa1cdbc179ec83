//! A plaintext HTTP/2 proxy that injects a fault at a precise point of a request.

#![expect(clippy::disallowed_methods, reason = "no simulation uses these threads")]

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const CLIENT_PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The type of the frame that begins a request or a response.
const HEADERS: u8 = 1;
/// A GOAWAY frame with the last stream ID 0 and no error.
const GO_AWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// What happens to one request. Requests are counted across all connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFault {
    /// All requests are forwarded.
    None,
    /// From the first request on, all traffic is silently dropped.
    Cut,
    /// The connection is closed instead of forwarding the first request.
    Reset,
    /// The first request is refused with GOAWAY, as in a graceful shutdown.
    GoAway,
    /// The connection is closed instead of forwarding the first response.
    LostResponse,
    /// The second request, which follows the login, is held back for this long.
    DelayAfterLogin(Duration),
}

/// A proxy that listens until dropped.
pub struct FaultyProxy {
    /// The URL to use in place of the target's.
    pub url: String,
    state: Arc<State>,
}

struct State {
    fault: RequestFault,
    request_count: AtomicUsize,
    response_count: AtomicUsize,
    is_cut: AtomicBool,
    is_dropped: AtomicBool,
    clients: Mutex<Vec<TcpStream>>,
}

impl FaultyProxy {
    /// Forwards a free port to `target`, a URL `http://HOST:PORT`.
    ///
    /// # Errors
    /// Fails if no loopback port can be bound.
    pub fn start(target: &str, fault: RequestFault) -> io::Result<FaultyProxy> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let target = target.replace("http://", "");
        let state = Arc::new(State {
            fault,
            request_count: AtomicUsize::new(0),
            response_count: AtomicUsize::new(0),
            is_cut: AtomicBool::new(false),
            is_dropped: AtomicBool::new(false),
            clients: Mutex::default(),
        });

        let shared = state.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if shared.is_dropped.load(Ordering::SeqCst) {
                    break;
                }
                // While the target is down, this fails and closes the client's connection.
                drop(connect(client, &target, &shared));
            }
        });
        Ok(FaultyProxy { url, state })
    }

    /// Silently drops all further traffic, on existing and new connections.
    pub fn cut(&self) {
        self.state.is_cut.store(true, Ordering::SeqCst);
    }

    /// Closes the existing connections.
    pub fn reset(&self) {
        for client in self.state.clients.lock().expect("mutex poisoned").drain(..) {
            // The socket may already be closed.
            drop(client.shutdown(Shutdown::Both));
        }
    }
}

impl Drop for FaultyProxy {
    fn drop(&mut self) {
        self.state.is_dropped.store(true, Ordering::SeqCst);
        self.reset();
        // Wake the listener thread.
        drop(TcpStream::connect(self.url.replace("http://", "")));
    }
}

/// Starts one thread per direction. When either ends, it closes both sockets.
fn connect(client: TcpStream, target: &str, state: &Arc<State>) -> io::Result<()> {
    let server = TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    state.clients.lock().expect("mutex poisoned").push(client.try_clone()?);

    for forward in [State::forward_requests, State::forward_responses] {
        let client = client.try_clone()?;
        let server = server.try_clone()?;
        let state = state.clone();
        thread::spawn(move || {
            drop(forward(&state, &client, &server));
            drop(client.shutdown(Shutdown::Both));
            drop(server.shutdown(Shutdown::Both));
        });
    }
    Ok(())
}

impl State {
    fn forward_requests(&self, mut client: &TcpStream, mut server: &TcpStream) -> io::Result<()> {
        let mut preface = [0; CLIENT_PREFACE_BYTES];
        client.read_exact(&mut preface)?;
        self.send(server, &preface)?;
        if !preface.starts_with(b"PRI") && !self.is_cut.load(Ordering::SeqCst) {
            // HTTP/1, such as a request for `/status`.
            return io::copy(&mut client, &mut server).map(drop);
        }

        loop {
            let frame = read_frame(client)?;
            if frame[3] == HEADERS {
                match (self.fault, self.request_count.fetch_add(1, Ordering::SeqCst)) {
                    (RequestFault::Cut, 0) => self.is_cut.store(true, Ordering::SeqCst),
                    (RequestFault::Reset, 0) => return Ok(()),
                    (RequestFault::GoAway, 0) => {
                        client.write_all(&GO_AWAY)?;
                        return io::copy(&mut client, &mut io::sink()).map(drop);
                    }
                    (RequestFault::DelayAfterLogin(delay), 1) => thread::sleep(delay),
                    _ => {}
                }
            }
            self.send(server, &frame)?;
        }
    }

    fn forward_responses(&self, mut client: &TcpStream, mut server: &TcpStream) -> io::Result<()> {
        // An HTTP/2 server begins with a short SETTINGS frame, so its first byte is 0.
        let mut first = [0];
        if server.peek(&mut first)? == 1 && first != [0] && !self.is_cut.load(Ordering::SeqCst) {
            return io::copy(&mut server, &mut client).map(drop);
        }

        loop {
            let frame = read_frame(server)?;
            if self.fault == RequestFault::LostResponse
                && frame[3] == HEADERS
                && self.response_count.fetch_add(1, Ordering::SeqCst) == 0
            {
                return Ok(());
            }
            self.send(client, &frame)?;
        }
    }

    fn send(&self, mut to: &TcpStream, bytes: &[u8]) -> io::Result<()> {
        if self.is_cut.load(Ordering::SeqCst) { Ok(()) } else { to.write_all(bytes) }
    }
}

fn read_frame(mut from: &TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    from.read_exact(&mut frame)?;

    let payload_bytes = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize;
    frame.resize(FRAME_HEADER_BYTES + payload_bytes, 0);
    from.read_exact(&mut frame[FRAME_HEADER_BYTES..])?;
    Ok(frame)
}
