"""The first operator's colleague, and a pipeline that follows docs/how-to/git-and-ci.md."""

from .operator import SAFE, guide

REPOSITORY = f"{SAFE}/infrastructure.git"
COLLEAGUE = f"{SAFE}/bob"


def commands(section):
    return "".join(guide("git-and-ci", section))


class Team:
    def __init__(self, operator):
        self.operator = operator
        operator.run(f"git init -q --bare -b main {REPOSITORY}; git clone -q {REPOSITORY} {COLLEAGUE}")
        self.admit_colleague()
        self.admit_pipeline()

    def admit_colleague(self):
        self.run_as_colleague(f"covey operator request bob > {SAFE}/bob.request")
        self.operator.run(f"covey operator add --full {SAFE}/bob.request > {SAFE}/bob.grant")
        self.run_as_colleague(f"covey operator accept {SAFE}/bob.grant")

    def admit_pipeline(self):
        self.operator.run(commands("Give the pipeline an identity") + f"mv ci.secret {SAFE}")

    def run_as_colleague(self, command, **options):
        self._push("main")
        return self.operator.run(f"export XDG_CONFIG_HOME={COLLEAGUE}/.config; cd {COLLEAGUE}; git pull -q\n{command}", **options)

    def merge(self):
        """Takes the first operator's inventory through a pull request."""
        self._push("change")
        self._run_job("change", commands("Plan on a pull request"))
        self.operator.run(f"git -C {REPOSITORY} branch -M change main")
        self._run_job("main", commands("Apply after the merge").replace("covey apply", "covey apply --soak 0s"))

    def _push(self, branch):
        self.operator.run(f"""
            cd "$(mktemp -d)"; git clone -q {REPOSITORY} . 2> /dev/null; cp ~/cluster.yaml .; git add .
            git -c user.name=Alice -c user.email=alice@example.org commit -q --allow-empty -m change
            git push -q origin HEAD:refs/heads/{branch}""")

    def _run_job(self, branch, script):
        self.operator.run(
            f'export HOME=$(mktemp -d) ARTIFACTS={SAFE} COVEY_CI_SECRET=$(cat {SAFE}/ci.secret)\n'
            f"git clone -q -b {branch} {REPOSITORY} ~/checkout; cd ~/checkout\n"
            + commands("Begin each job") + script + 'test -z "$(git status --porcelain --ignored)"')
