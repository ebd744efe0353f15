// The list of all operator's commands. Each has a file of its own, with its definition and its code.
//
// Exit codes: 0 done, 1 failed, 2 wrong usage, 3 refused without any change, 4 stopped midway (the output says how to continue), 5
// another operation holds the cluster. `status` has its own codes, see ClusterReport.

import Operations

package enum OperatorCommands {
    package static let all: [Subcommand] = [
        .up, .status, .statusPage, .top, .who, .validate, .plan, .starterInventory, .schema, .render,
        .enroll, .apply,
        .group(
            "member", "add, remove, replace and list members",
            [.addMembers, .removeMembers, .replaceMember, .rebuildMember, .listMembers, .moveLeader]),
        .restart, .upgrade, .rollback, .finalize, .adopt, .migrate,
        .group(
            "certs", "list, renew, verify and rotate certificates",
            [.listCertificates, .renewCertificates, .repairCertificates, .verifyCertificates, .rotateCA, .listClients]),
        .group(
            "ca", "list, distribute, export and import CAs",
            [.listCAs, .distributeCAs, .exportCAs, .importCAs]),
        .group(
            "operator", "grant other people access to manage the cluster from their own machines",
            description: """
                The CA keys are never copied. A colleague runs `covey operator request` and sends you its output, which is not
                secret. You run `covey operator add` and send its output back, and they install it with `covey operator accept`.
                """,
            [.requestOperator, .addOperator, .acceptOperator, .listOperators, .revokeOperator]),
        .group(
            "backup", "take, list, read, verify and prune backups",
            [.listBackups, .getBackup, .backUpNow, .verifyBackup, .pruneBackups]),
        .audit,
        .group(
            "artifact", "sign and verify release binaries, and list the installed releases",
            [.makeSigningKey, .signBinary, .verifyBinary, .listReleases]),
        .preflight, .doctor,
        .group("op", "list, show, resume and abort operations", [.listOperations, .showOperation, .resumeOperation, .abortOperation]),
        .group(
            "recover", "recover from quorum loss (disaster recovery)",
            [.planRecovery, .applyRecovery]),
        .restore,
        .pause, .resume, .decommission, .environment, .kubeadm.with([.restoreControlPlane]),
    ]
}
