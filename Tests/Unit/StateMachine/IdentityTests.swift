// Ids that all members must compute in the same way.

import Compatibility
import Foundation
import Primitives
import Testing

@testable import StateMachine

@Suite struct IdentityTests {
    private struct Table: Decodable {
        struct Bootstrap: Decodable {
            struct Node: Decodable { var name: String; var peer_urls: [String] }
            struct Member: Decodable { var name: String; var id_hex: String }
            var `case`: String
            var initial_cluster: [Node]
            var token: String
            var members: [Member]
            var cluster_id_hex: String
        }
        struct Addition: Decodable { var peer_urls: [String]; var unix_seconds: Int64; var id_hex: String }
        var bootstrap: [Bootstrap]
        var runtime_add: [Addition]
    }

    @Test func `member and cluster ids as servers assign them`() throws {
        let table = try JSONDecoder().decode(
            Table.self, from: Data(try StateMachineRecordings.bytes("member-and-cluster-ids.json")))
        for row in table.bootstrap {
            var ids: [MemberID] = []
            for node in row.initial_cluster {
                let id = MemberID.atBootstrap(peerURLs: node.peer_urls, token: row.token)
                ids.append(id)
                #expect(id.description == row.members.first { $0.name == node.name }?.id_hex, "\(row.case)")
            }
            #expect(ClusterID(bootstrapMembers: ids).description == row.cluster_id_hex, "\(row.case)")
        }
        for row in table.runtime_add {
            #expect(MemberID.added(peerURLs: row.peer_urls, unixTime: row.unix_seconds).description == row.id_hex)
        }
        #expect(table.bootstrap.count >= 9)
    }

    @Test(arguments: [("0", 0), ("ff", 255), ("8927110dc66458af", 0x8927_110d_c664_58af)] as [(String, UInt64)])
    func `ids are read as written`(text: String, id: UInt64) {
        #expect(MemberID(hexadecimal: text) == MemberID(id))
    }

    @Test(arguments: ["", "+1", "-1", "g", "12345678901234567", " 1"])
    func `invalid ids are refused`(text: String) {
        #expect(MemberID(hexadecimal: text) == nil)
    }

    @Test(
        arguments: [
            ("3.5.1", "3.5.1"), ("3.5.0-rc.1", "3.5.0"), ("3.6.0+git", "3.6.0"), ("3.5", nil), ("3.5.x", nil), ("", nil),
            ("3..1", nil), ("-1.2.3", nil),
        ] as [(String, String?)])
    func `versions`(text: String, expected: String?) {
        #expect(ClusterVersion(text)?.description == expected)
    }

    @Test func `an automatic version follows the cluster, and etcd members that all run the newest release`() {
        func automatic(_ peers: [ClusterVersion], isDowngrading: Bool = false) -> CompatibilityVersion {
            .automatic(cluster: ClusterVersion(3, 5), etcdPeers: peers, isDowngrading: isDowngrading)
        }
        let (older, newest) = (ClusterVersion(3, 6, 14), ClusterVersion(3, 7, 1))
        #expect(automatic([]) == .v3_5 && automatic([older]) == .v3_5 && automatic([newest, older]) == .v3_5)
        #expect(automatic([newest]) == .v3_7)
        #expect(automatic([newest], isDowngrading: true) == .v3_5)
    }

    @Test func `each line of etcd got the checks of permissions in its own patch release`() {
        let releases = ["3.4.43", "3.4.44", "3.5.29", "3.5.30", "3.6.10", "3.6.11", "3.7.0"]
        let fixed = releases.filter { ClusterVersion($0)?.checksAllTxnPermissions == true }
        #expect(fixed == ["3.4.44", "3.5.30", "3.6.11", "3.7.0"])
    }

    @Test func `the cluster version follows the lowest member`() {
        let v = { (text: String) in ClusterVersion(text) }
        func decide(_ current: String?, _ members: [String?], target: String? = nil) -> String? {
            ClusterVersion.decide(
                current: current.flatMap { v($0) }, members: members.map { $0.flatMap { v($0) } },
                downgradeTarget: target.flatMap { v($0) })?.description
        }
        #expect(decide(nil, ["3.5.1", "3.5.9"]) == "3.5.0")
        #expect(decide(nil, ["3.5.1", nil]) == "3.0.0")
        #expect(decide("3.4.0", ["3.5.1", "3.5.9"]) == "3.5.0")
        #expect(decide("3.4.0", ["3.5.1", "3.4.23"]) == nil)
        #expect(decide("3.4.0", ["3.5.1", nil]) == nil)
        #expect(decide("3.5.0", ["3.4.23", "3.5.1"]) == nil)
        #expect(decide("3.5.0", ["3.6.14", "3.7.1"]) == "3.6.0", "several releases at once, if need be")
        // A downgrade: one step, and not before the last member is one above it; then it stays there.
        #expect(decide("3.7.0", ["3.7.1", "3.7.1"], target: "3.6.0") == "3.6.0")
        #expect(decide("3.7.0", ["3.7.1", nil], target: "3.6.0") == nil)
        #expect(decide("3.7.0", ["3.7.1", "3.7.1"], target: "3.5.0") == nil)
        #expect(decide("3.6.0", ["3.7.1", "3.7.1"], target: "3.6.0") == nil)
        #expect(decide("3.6.0", ["3.6.14", "3.7.1"], target: "3.6.0") == nil)
        #expect(decide("3.6.0", ["3.7.1", "3.7.1"]) == "3.7.0", "called off")
        let three = [v("3.6.14"), v("3.6.2"), v("3.6.0")]
        #expect(ClusterVersion.isDowngraded(to: ClusterVersion(3, 6), members: three))
        #expect(!ClusterVersion.isDowngraded(to: ClusterVersion(3, 6), members: three + [v("3.7.1")]))
        #expect(!ClusterVersion.isDowngraded(to: ClusterVersion(3, 6), members: three + [nil]))
    }

    @Test func `the legacy membership form is used only with members of 3.4`() {
        let v = { (text: String) in ClusterVersion(text) }
        func form(_ cluster: String?, _ members: [String?]) -> MembershipRequestEncoding? {
            MembershipRequestEncoding.needed(cluster: cluster.flatMap { v($0) }, members: members.map { $0.flatMap { v($0) } })
        }
        #expect(form("3.5.0", [nil]) == .requests)
        #expect(form(nil, ["3.7.1"]) == .requests)
        #expect(form(nil, ["3.7.1", "3.4.23", nil]) == .legacy)
        #expect(form(nil, ["3.7.1", nil]) == nil, "it may be one of either")
        #expect(form("3.0.0", ["3.7.1", nil]) == nil)
        #expect(form("3.4.0", ["3.7.1", nil]) == .legacy, "a member without a version probably runs 3.4")
        #expect(form("3.4.0", ["3.7.1", "3.5.1"]) == .requests, "the last of them is gone")
    }

    @Test func `compatibility versions are named after their releases`() {
        #expect(
            CompatibilityVersion.all.map(\.name) == ["3.5", "3.6", "3.7"] && CompatibilityVersion(named: "3.6") == .v3_6
                && CompatibilityVersion(named: "3.4") == nil)
        // kubeadm asks for 3.5.24 at least.
        #expect(CompatibilityVersion.all.allSatisfy { $0.release >= ClusterVersion(3, 5, 24) && $0.release.release == $0.version })
    }
}
