//! Sends too many requests at once to one member. It must refuse what it can't hold, answer the
//! rest, and go on.

use crate::world::caller::Caller;

pub(crate) async fn run(mut caller: Caller, member: usize, requests: u64) {
    // Requests of one kind fill one queue.
    let only_reads = caller.rng.chance(250);
    for _ in 0..requests {
        let generator = &mut caller.generator;
        let request = if only_reads {
            crate::api::requests::get(generator.valid_key())
        } else {
            generator.request()
        };
        caller.share(member).send(member, request);
    }
}
