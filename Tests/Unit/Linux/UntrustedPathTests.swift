// Attacks by a second user on root's file operations.

import Glibc
import Linux
import Synchronization
import Testing

private let attacker: UInt32 = 54321

/// Runs `body` with the attacker's file permissions. setfsuid(2) affects only the calling thread.
private func asAttacker(_ body: () -> Void) {
    let setfsuid = unsafeBitCast(dlsym(dlopen(nil, RTLD_NOW), "setfsuid"), to: (@convention(c) (UInt32) -> Int32).self)
    _ = setfsuid(attacker)
    body()
    _ = setfsuid(0)
}

/// `theirs` belongs to the attacker. Whatever `body` does, root's `safe/secret` must stay as it was.
private func withLayout(_ body: (_ theirs: String, _ safe: String) throws -> Void) throws {
    let base = "/tmp/covey-paths-\(UInt64.random(in: 0...UInt64.max))"
    let (theirs, safe) = (base + "/theirs", base + "/safe")
    defer { bestEffort { try FileSystem.removeTree(base) } }
    for directory in [theirs, safe] { try FileSystem.makeDirectories(directory, mode: 0o755) }
    try FileSystem.setOwner(theirs, user: attacker, group: attacker)
    try FileSystem.write([1], to: safe + "/secret", mode: 0o600)
    try FileSystem.distrustingOtherUsers { try body(theirs, safe) }
    let status = try FileSystem.status(safe + "/secret")
    #expect(try status.user == 0 && status.mode & 0o777 == 0o600 && FileSystem.status(safe).user == 0)
    #expect(try FileSystem.read(safe + "/secret") == [1] && FileSystem.names(in: safe) == ["secret"])
}

private func isRefused(_ body: () throws -> Any) -> Bool {
    do { _ = try body() } catch { return (error as? SystemError)?.detail != nil }
    return false
}

@Suite(.enabled(if: geteuid() == 0, "needs root"))
struct UntrustedPathTests {
    @Test func plantedLinksAreRefused() throws {
        try withLayout { theirs, safe in
            asAttacker { _ = (symlink(safe, theirs + "/directory"), symlink(safe + "/secret", theirs + "/file")) }
            try FileSystem.makeDirectory(theirs + "/roots")
            for link in ["/own", "/roots/own"] { try FileSystem.makeSymbolicLink(theirs + link, to: safe + "/secret") }
            for path in ["/directory/secret", "/file", "/own", "/roots/own", "/../safe/secret"].map({ theirs + $0 }) {
                #expect(isRefused { try FileSystem.read(path) })
                #expect(isRefused { try FileSystem.exists(path) })
                #expect(isRefused { try FileSystem.setMode(path, 0o666) })
                #expect(isRefused { try FileSystem.openDescriptor(path, O_WRONLY | O_TRUNC) })
                #expect(isRefused { try FileSystem.setOwnerRecursively(path, user: attacker, group: attacker) })
            }
            let path = theirs + "/directory/secret"
            #expect(isRefused { try FileSystem.setOwner(path, user: attacker, group: attacker) })
            #expect(isRefused { try FileSystem.write([2], to: path, mode: 0o644) })
            #expect(isRefused { try FileSystem.rename(path, to: theirs + "/stolen") })
            #expect(isRefused { try FileSystem.removeTree(path) })
            #expect(isRefused { try FileSystem.makeDirectories(theirs + "/directory") })
            asAttacker { _ = symlink(safe + "/secret", theirs + "/record.tmp") }
            try FileSystem.replace(theirs + "/record", with: [2])
            #expect(try FileSystem.setOwnerRecursively(theirs, user: attacker, group: attacker))
            #expect(try !FileSystem.setOwnerRecursively(theirs, user: attacker, group: attacker))
        }
    }

    @Test func trustedLinksAndProcAreFollowed() throws {
        try withLayout { _, safe in
            try FileSystem.makeSymbolicLink(safe + "-link", to: "safe/../safe")
            #expect(try FileSystem.read(safe + "-link/secret") == [1])
            #expect(try FileSystem.read("/proc/self/root" + safe + "/secret") == [1])
            #expect(try FileSystem.status("/proc/self/exe").isRegularFile && !FileSystem.linkTarget("/proc/self/exe").isEmpty)
            #expect(try FileSystem.volume(of: safe).sizeBytes > 0 && !FileSystem.exists(safe + "/missing/file"))
        }
    }

    @Test func hardLinksAndFIFOsAreRefused() throws {
        try withLayout { theirs, safe in
            let path = theirs + "/hard"
            try FileSystem.makeHardLink(path, to: safe + "/secret")
            #expect(isRefused { try FileSystem.setOwner(path, user: attacker, group: attacker) })
            #expect(isRefused { try FileSystem.setOwnerRecursively(theirs, user: attacker, group: attacker) })
            #expect(isRefused { try FileSystem.setMode(path, 0o666) })
            #expect(isRefused { try FileSystem.openDescriptor(path, O_WRONLY | O_TRUNC) })
            asAttacker { _ = mkfifo(theirs + "/fifo", 0o666) }
            #expect(isRefused { try FileSystem.read(theirs + "/fifo") })
        }
    }

    @Test func hardLinksAmongTheOwnersOwnFilesChangeOwner() throws {
        try withLayout { theirs, _ in
            try FileSystem.write([], to: theirs + "/own", mode: 0o600)
            try FileSystem.setOwner(theirs + "/own", user: attacker, group: attacker)
            try FileSystem.makeHardLink(theirs + "/copy", to: theirs + "/own")
            try FileSystem.setOwnerRecursively(theirs, user: attacker - 1, group: attacker - 1)
            #expect(try FileSystem.status(theirs + "/copy").user == attacker - 1)
        }
    }

    @Test func racingSwapsDoNotRedirectTreeWalks() throws {
        try withLayout { theirs, safe in
            let stop = Atomic(false)
            let swaps = Atomic(0)
            // A dispatch queue gets no thread while other tests keep the cores busy.
            let thread = BackgroundThread(name: "attacker") {
                asAttacker {
                    while !stop.load(ordering: .relaxed) {
                        let (entry, directory, link) = (theirs + "/tree/entry", theirs + "/directory", theirs + "/link")
                        _ = (mkdir(theirs + "/tree", 0o755), mkdir(directory, 0o755), mkdir(directory + "/secret", 0o755))
                        _ = (symlink(safe, link), rename(directory, entry), rename(entry, directory))
                        if rename(link, entry) == 0 { swaps.add(1, ordering: .relaxed) }
                        rename(entry, link)
                    }
                }
            }
            let deadline = time(nil) + 30
            while swaps.load(ordering: .relaxed) < 3000, time(nil) < deadline {
                // Losing a race may fail the operation. `withLayout` checks that it did no harm.
                bestEffort { try FileSystem.setOwnerRecursively(theirs + "/tree", user: attacker, group: .random(in: 1...9)) }
                bestEffort { try FileSystem.removeTree(theirs + "/tree/entry") }
            }
            stop.store(true, ordering: .relaxed)
            thread.join()
            let count = swaps.load(ordering: .relaxed)
            #expect(count >= 3000)
        }
    }
}
