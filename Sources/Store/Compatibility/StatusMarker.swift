/// Phrases by which agents recognize a member's condition. etcd's API has no field for them, so they are part of the protocol.
package enum StatusMarker {
    /// In the errors of a status response.
    package static let stalled = "the member is stalled"
    /// In the last message of a server that refuses to start. The wording is etcd's.
    package static let differentData = "found data inconsistency with peers"
}
