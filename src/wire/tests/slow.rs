//! Tests with peers whose frames arrive slowly.

use super::*;

/// Deadline of the calls. Their frames take twice as long.
const PATIENCE: Duration = Duration::from_millis(600);

impl Raw {
    /// Sends the bytes in twenty parts, during twice [`PATIENCE`].
    async fn send_slowly(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(bytes.len().div_ceil(20)) {
            self.send(part).await.unwrap();
            tokio::time::sleep(PATIENCE / 10).await;
        }
    }
}

/// A frame with a payload of 200 KB.
fn long(head: Head, body: &[u8]) -> Vec<u8> {
    let mut buffer = frame::body_buffer(body.len());
    let payload = Bytes::from(vec![7; 200_000]);
    buffer.extend_from_slice(body);
    [frame::finish(buffer, head, std::slice::from_ref(&payload)), payload].concat()
}

/// Begins a call with the deadline [`PATIENCE`]. Its task returns the length of the reply's
/// payload.
fn read(pool: &Arc<Pool>, address: &str) -> seam::work::JoinHandle<Result<usize, CallError>> {
    let pool = pool.clone();
    let address = address.to_owned();
    seam::spawn(async move {
        let request = pb::ReadRequest::default();
        let answer = pool.call::<calls::Read>(&address, &request, vec![], PATIENCE).await;
        answer.map(|(_, payload)| payload.len())
    })
}

fn reply_to(request: &Frame) -> Vec<u8> {
    long(Head { method: request.method, ..Head::bare(Kind::Reply, request.id) }, &[])
}

#[tokio::test]
async fn a_reply_that_moves_is_awaited_and_so_is_one_behind_it() {
    let (address, accept) = raw_server().await;
    let pool = pool();
    let reads = [(); 2].map(|()| read(&pool, &address));
    let mut raw = accept.await;
    let requests = [raw.receive().await.unwrap(), raw.receive().await.unwrap()];
    raw.send_slowly(&reply_to(&requests[0])).await;
    raw.send(&reply_to(&requests[1])).await.unwrap();
    for read in reads {
        assert_eq!(read.await.unwrap(), Ok(200_000));
    }
}

#[tokio::test]
async fn a_reply_that_stops_is_given_up() {
    let (address, accept) = raw_server().await;
    let pool = pool();
    let read = read(&pool, &address);
    let mut raw = accept.await;
    let reply = reply_to(&raw.receive().await.unwrap());
    raw.send_slowly(&reply[..100_000]).await;
    assert_eq!(read.await.unwrap(), Err(CallError::Deadline));
}

/// The handler of one call hangs, as on a dead disk, while the replies to others never stop.
#[tokio::test]
async fn the_replies_of_other_calls_do_not_keep_a_call_alive() {
    hanging_call_ends(false).await;
}

#[tokio::test]
async fn a_call_ends_although_its_pong_is_lost() {
    hanging_call_ends(true).await;
}

async fn hanging_call_ends(mut loses_pong: bool) {
    let (address, accept) = raw_server().await;
    let pool = pool();
    let read = read(&pool, &address);
    let mut raw = accept.await;
    let other = long(Head::bare(Kind::Reply, 1), &[]);
    let (begin, end) = other.split_at(100_000);
    raw.send(begin).await.unwrap();
    let serves = async {
        loop {
            let mut bytes = end.to_vec();
            if let Ok(Some(frame)) = tokio::time::timeout(ms(50), raw.receive()).await
                && frame.kind == Kind::Ping
                && !std::mem::take(&mut loses_pong)
            {
                bytes.extend(encode(Head::bare(Kind::Pong, frame.id), &[]));
            }
            raw.send(&[&bytes, begin].concat()).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        ended = tokio::time::timeout(LONG, read) => {
            assert_eq!(ended.unwrap().unwrap(), Err(CallError::Deadline));
        }
        () = serves => {}
    }
}

#[tokio::test]
async fn a_listener_says_that_a_request_moves() {
    let (_server, address, _) = serve().await;
    let mut raw = Raw::greeted(&address).await;
    let head = Head { method: calls::Leader::METHOD, ..Head::bare(Kind::Request, 9) };
    raw.send_slowly(&long(head, &[])).await;
    let first = raw.receive().await.unwrap();
    assert_eq!((first.kind, first.code, first.id), (Kind::Pong, frame::ARRIVING, 9));
    while raw.receive().await.unwrap().kind != Kind::Reply {}
}

#[tokio::test]
async fn a_request_that_moves_is_awaited() {
    let (address, accept) = raw_server().await;
    let pool = pool();
    let read = read(&pool, &address);
    let mut raw = accept.await;
    let request = raw.receive().await.unwrap();
    let moves = Head { code: frame::ARRIVING, ..Head::bare(Kind::Pong, request.id) };
    raw.send_slowly(&encode(moves, &[]).repeat(20)).await;
    raw.send(&reply_to(&request)).await.unwrap();
    assert_eq!(read.await.unwrap(), Ok(200_000));
}
