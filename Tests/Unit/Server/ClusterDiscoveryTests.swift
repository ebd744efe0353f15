// Chooses the members from a discovery registry. Tests/Integration/test_discovery.py tests discovery as a whole.

import Primitives
import Testing

@testable import Daemon

@Suite struct ClusterDiscoveryTests {
    private typealias Failure = ClusterDiscovery.Failure
    private typealias Seen = ClusterDiscovery.RegistryState

    private func seen(_ size: Int, _ texts: [String]) -> Seen {
        Seen(
            size: size,
            members: texts.enumerated().map { Seen.Member(id: "\($0.offset)", text: $0.element, createRevision: Int64($0.offset)) },
            revision: nil)
    }

    // MARK: Choosing the members

    @Test func `the first members by create revision form the cluster`() throws {
        let all = Seen(
            size: 2,
            members: [
                Seen.Member(id: "c", text: "c=http://10.0.0.3:1", createRevision: 9),
                Seen.Member(id: "a", text: "a=http://10.0.0.1:1,a=http://10.0.0.1:2", createRevision: 10),
                Seen.Member(id: "b", text: "b=http://10.0.0.2:1", createRevision: 2),
            ], revision: 12)
        #expect(all.isFull)
        #expect(try all.cluster() == "b=http://10.0.0.2:1,c=http://10.0.0.3:1")
        #expect([all.position(of: "b"), all.position(of: "c"), all.position(of: "a"), all.position(of: "d")] == [0, 1, 2, nil])
        #expect(!seen(2, ["a=http://a:1"]).isFull)
    }

    @Test func `duplicate names and invalid URLs are rejected`() {
        #expect(throws: Failure.duplicateName) { try seen(2, ["a=http://a:1", "a=http://b:1"]).cluster() }
        #expect(throws: Failure.duplicateName) { try seen(1, ["a=http://a:1,b=http://b:1"]).cluster() }
        #expect(throws: Failure.invalidURL) { try seen(2, ["a=http://a:1", "rubbish"]).cluster() }
        #expect(throws: Failure.invalidURL) { try seen(1, ["a=http://a"]).cluster() }
        // Entries beyond the cluster size are not validated.
        #expect(throws: Never.self) { try seen(1, ["a=http://a:1", "a=rubbish"]).cluster() }
    }

    @Test(arguments: ["", "0", "-1", "1001", "many", "3 ", "99999999999999999999"]) func `bad sizes`(_ text: String) {
        #expect(throws: Failure.badSize) { try Seen.size(text) }
    }

    @Test func `sizes`() throws { #expect(try [Seen.size("1"), Seen.size("1000")] == [1, 1000]) }

}
