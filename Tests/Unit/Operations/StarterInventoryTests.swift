import InventorySupport
import Testing

@testable import CoveyCLI

@Suite struct StarterInventoryTests {
    @Test func `init prints a valid inventory`() throws {
        #expect(try inventory(StarterInventory(name: "main", addresses: []).text).voters.count == 3)
        let hosts = try inventory(StarterInventory(name: "prod", addresses: ["10.0.0.1", "kv.example.com", "fd00::1"]).text).hosts
        #expect(hosts.map(\.clientURL) == ["https://10.0.0.1:2379", "https://kv.example.com:2379", "https://[fd00::1]:2379"])
        for addresses in [[], ["10.0.0.1", "kv.example.com", "fd00::1"]] {
            let first = StarterInventory(name: "main", addresses: addresses)
            #expect(try inventory(first.json.text()).digest == inventory(first.text).digest, "the same in JSON")
        }
        #expect(
            diagnosticLines(StarterInventory(name: "prod", addresses: ["a: b", "x", "y"]).text).first?.contains("is not an address") == true
        )
    }
}
