//! The request limits that the manual states. Operators size the flow control of their API servers by them.

use detector_core::limit::Limit;

#[test]
fn processes_keep_their_stated_request_limits() {
    let stated = |limit: Limit| (limit.per_second, limit.burst, limit.in_flight);
    assert_eq!(stated(Limit::AGENT), (2, 30, 8));
    assert_eq!(stated(Limit::STEWARD), (500, 3_000, 192));
}
