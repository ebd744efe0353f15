// Starts child processes with `posix_spawn`.

import Glibc

package enum ProcessSpawner {
    /// `words` is the complete argv. Without an `environment`, the child inherits that of this process.
    /// `searchesPath` finds an `executable` without a slash in PATH. `isGroup` gives the child its own process group.
    /// `code` is zero, or the error number if no process was started.
    package static func spawn(
        _ executable: String, _ words: [String], environment: [String]? = nil, actions: inout posix_spawn_file_actions_t,
        searchesPath: Bool, isGroup: Bool
    ) -> (id: pid_t, code: Int32) {
        var attributes = posix_spawnattr_t()
        unsafe posix_spawnattr_init(&attributes)
        defer { unsafe posix_spawnattr_destroy(&attributes) }
        // The child must not inherit the signals that this process blocks or ignores.
        var none = sigset_t()
        unsafe sigemptyset(&none)
        var all = sigset_t()
        unsafe sigfillset(&all)
        // nohup must protect a command that runs in this process's group, too.
        if !isGroup { unsafe sigdelset(&all, SIGHUP) }
        unsafe posix_spawnattr_setsigmask(&attributes, &none)
        unsafe posix_spawnattr_setsigdefault(&attributes, &all)
        unsafe posix_spawnattr_setpgroup(&attributes, 0)
        let flags = POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF | (isGroup ? POSIX_SPAWN_SETPGROUP : 0)
        unsafe posix_spawnattr_setflags(&attributes, Int16(flags))
        let arguments = unsafe words.map { unsafe strdup($0) } + [nil]
        defer { for i in unsafe arguments.indices { unsafe free(arguments[i]) } }
        let variables = unsafe (environment ?? []).map { unsafe strdup($0) } + [nil]
        defer { for i in unsafe variables.indices { unsafe free(variables[i]) } }
        var id: pid_t = 0
        func start(_ variables: UnsafePointer<UnsafeMutablePointer<CChar>?>?) -> Int32 {
            if searchesPath { return unsafe posix_spawnp(&id, executable, &actions, &attributes, arguments, variables) }
            return unsafe posix_spawn(&id, executable, &actions, &attributes, arguments, variables)
        }
        let code = unsafe environment == nil ? start(environ) : start(variables)
        return (id, code)
    }
}
