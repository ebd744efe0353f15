import Linux
import Testing

@testable import Proxies

@Suite struct SelfForwardingCheckTests {
    @Test(arguments: [
        ("127.0.0.1", "127.0.0.1:7", true), ("127.0.0.1", "http://localhost:7", true), ("127.0.0.1", "0.0.0.0:7", true),
        ("0.0.0.0", "127.0.0.1:7", true), ("::", "127.0.0.1:7", true), ("127.0.0.1", "127.0.0.1:8", false),
        ("127.0.0.1", "127.0.0.2:7", false), ("0.0.0.0", "192.0.2.1:7", false), ("127.0.0.1", "no.such.host.invalid:7", false),
    ])
    func `a proxy refuses its own address as an endpoint`(_ own: String, _ endpoint: String, _ isRefused: Bool) throws {
        let address = try #require(SocketAddress.literal(host: own, port: "7"))
        #expect((SelfForwardingCheck.loopError(["192.0.2.9:7", endpoint], listeningAt: address) != nil) == isRefused)
    }
}
