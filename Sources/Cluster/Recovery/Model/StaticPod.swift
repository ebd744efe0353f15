// Reads the flags and the image from a static pod manifest. kubeadm and hand-edited manifests have one flag per line, so this needs no full
// YAML parser.
//
//     - --data-dir=/var/lib/etcd
//     image: registry.k8s.io/etcd:3.6.5-0

package struct StaticPod: Sendable, Equatable {
    package private(set) var flags: [String: String] = [:]
    /// The image of the first container that is not an init container.
    package private(set) var image = ""
    /// The directories of the host that its volumes name.
    package private(set) var hostPaths: [String] = []

    package init(_ manifest: String) {
        var isInContainers = false
        for line in manifest.split(whereSeparator: \.isNewline) {
            let words = line.drop { $0 == " " }
            if words.hasPrefix("containers:") || words.hasPrefix("initContainers:") { isInContainers = words.first == "c" }
            if words.hasPrefix("image:"), isInContainers, image.isEmpty { image = Self.plain(words.dropFirst(6)) }
            if words.hasPrefix("path:") { hostPaths.append(Self.plain(words.dropFirst(5))) }
            guard words.hasPrefix("- ") else { continue }
            let flag = Self.plain(words.dropFirst(2))
            guard flag.hasPrefix("--"), let equals = flag.firstIndex(of: "=") else { continue }
            flags[String(flag[..<equals].dropFirst(2))] = String(flag[flag.index(after: equals)...])
        }
    }

    /// Removes surrounding spaces and quotes.
    private static func plain(_ text: Substring) -> String {
        var text = text.drop { $0 == " " }
        while text.last == " " { text.removeLast() }
        if text.count > 1, let quote = text.first, quote == "\"" || quote == "'", text.last == quote { text = text.dropFirst().dropLast() }
        return String(text)
    }
}
