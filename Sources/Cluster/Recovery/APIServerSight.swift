/// The state of a host's Kubernetes API server, as its manifest and its port show it.
package struct APIServerSight: Sendable, Equatable {
    /// The manifest is where the kubelet does not see it.
    package var isSetAside: Bool
    package var isListening: Bool
    /// The API server says that it is ready.
    package var isReady: Bool
    /// The API server's answer, or why it could not be asked.
    package var words: String

    package init(isSetAside: Bool, isListening: Bool, isReady: Bool, words: String) {
        self.isSetAside = isSetAside
        self.isListening = isListening
        self.isReady = isReady
        self.words = words
    }
}
