// When a handshake fails, the message says to which address the name resolves on that host.

import IO
import Testing

@Suite struct ConnectivityCheckTests {
    @Test func `an IP address gets no resolution note`() {
        #expect(LinuxNetwork().resolutionNote("10.0.0.1") == "" && LinuxNetwork().resolutionNote("fd00::1") == "")
    }

    @Test func `a host name is reported with its addresses`() {
        let text = LinuxNetwork().resolutionNote("localhost")
        #expect(text.hasPrefix(" (localhost resolves to ") && (text.contains("127.0.0.1") || text.contains("::1")), "\(text)")
    }

    @Test func `an unresolvable name is reported`() {
        // Reserved: RFC 6761.
        #expect(LinuxNetwork().resolutionNote("nobody.invalid").contains("nobody.invalid cannot be resolved on that host"))
    }
}
