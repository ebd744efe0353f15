import CLinux

package enum BuildCommit {
    /// The hash of the commit that this binary was built from; empty for a build without the Makefile or without git.
    package static var hash: String { unsafe String(cString: covey_commit()) }
}
