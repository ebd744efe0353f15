// The list of all operator's commands. Each has a file of its own, with its definition and its code.
//
// Exit codes: 0 done, 1 failed, 2 wrong usage, 3 refused without any change, 4 stopped midway (the output says how to continue), 5
// another operation holds the cluster. `status` has its own codes, see ClusterReport.

import Operations

package enum OperatorCommands {
    package static let all: [Verb] = [
        .up, .status, .page, .top, .who, .validate, .plan, .firstInventory, .schema, .render,
        .enroll, .apply,
        .group(
            "member", "members of a cluster",
            [.addMembers, .removeMembers, .replaceMember, .rebuildMember, .listMembers, .moveLeader]),
        .restart, .upgrade, .rollback, .finalize, .adopt, .migrate,
        .group(
            "certs", "certificates",
            [.listCertificates, .renewCertificates, .repairCertificates, .verifyCertificates, .rotateAuthority, .listClients]),
        .group("ca", "authorities", [.listAuthorities, .distributeAuthorities, .exportAuthorities, .importAuthorities]),
        .group(
            "operator", "people who work on the cluster from machines of their own",
            description: """
                Nobody copies the folder with the authorities. A colleague types `covey operator request`, sends what it prints (nothing in
                it is secret), and gets back what `covey operator add` prints, for `covey operator accept`.
                """,
            [.requestOperator, .addOperator, .acceptOperator, .listOperators, .revokeOperator]),
        .group(
            "backup", "take, list, read, prove and prune backups",
            [.listBackups, .getBackup, .backUpNow, .verifyBackup, .pruneBackups]),
        .audit,
        .group(
            "artifact", "programs in version slots: who signed them, and what is installed where",
            [.makeSigningKey, .signProgram, .verifyProgram, .listPrograms]),
        .preflight, .doctor,
        .group("op", "operations", [.listOperations, .showOperation, .resumeOperation, .abortOperation]),
        .group(
            "recover", "after a majority of the members was lost: bring them back, or continue with what is left",
            [.planRecovery, .applyRecovery]),
        .restore,
        .pause, .resume, .decommission, .environment, .kubeadm.with([.restoreControlPlane]),
    ]
}
