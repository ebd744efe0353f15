import InventorySupport
import Testing

@testable import CoveyCLI

@Suite struct StarterInventoryTests {
    /// All digits, which YAML would read as a number unless it is quoted.
    private static let uid = String(repeating: "1", count: 32)

    @Test func `every new inventory has a UID`() throws {
        let hosted = StarterInventory(name: "main", addresses: ["10.0.0.1"], uid: Self.uid)
        #expect(try inventory(hosted.text).uid == Self.uid)
        #expect(try inventory(hosted.json.text()).uid == Self.uid)
        #expect(try inventory(StarterInventory(name: "main", addresses: [], uid: Self.uid).text).uid == Self.uid)
    }

    @Test func `init prints a valid inventory`() throws {
        #expect(try inventory(StarterInventory(name: "main", addresses: [], uid: Self.uid).text).voters.count == 3)
        let hosts = try inventory(StarterInventory(name: "prod", addresses: ["10.0.0.1", "kv.example.com", "fd00::1"], uid: Self.uid).text)
            .hosts
        #expect(hosts.map(\.clientURL) == ["https://10.0.0.1:2379", "https://kv.example.com:2379", "https://[fd00::1]:2379"])
        for addresses in [[], ["10.0.0.1", "kv.example.com", "fd00::1"]] {
            let first = StarterInventory(name: "main", addresses: addresses, uid: Self.uid)
            #expect(try inventory(first.json.text()).digest == inventory(first.text).digest, "the same in JSON")
        }
        #expect(
            diagnosticLines(StarterInventory(name: "prod", addresses: ["a: b", "x", "y"], uid: Self.uid).text).first?.contains(
                "is not an address") == true
        )
    }
}
