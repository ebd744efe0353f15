import Primitives
import Testing

@testable import RaftTransport

@Suite struct BufferedBodyTests {
    @Test func `large bodies share a budget, and small ones always fit`() {
        let budget = PeerBodyBudget(bytesMax: 100_000)
        var held: [BufferedBody] = []
        func refusal(_ size: Int) -> Int? {
            var status: Int?
            let (body, bytes) = (BufferedBody(max: 100_000, budget, { _ in }) { status = $0.status }, Bytes(repeating: 0, count: size))
            body.received(bytes.rawSpan)
            held.append(body)
            return status
        }
        #expect([100_001, 100_000, 50_000, 100].map(refusal) == [413, nil, 503, nil])
        held = []
        #expect(refusal(100_000) == nil)
    }
}
