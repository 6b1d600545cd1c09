"""A Compose file whose containers form their cluster with `rabbitmqctl join_cluster`."""

from tests.drop_in.engine.compose import Project
from tests.drop_in.engine.containers import eventually
from tests.drop_in.support import Case, api, publish, receive, warren_only


class Joining(Case):
    def settle(self, project: Project) -> None:
        """Waits until the scripts have ended, and each node has a replica of each queue."""
        for name in ("rabbit-2", "rabbit-3"):
            project[name].wait_for_log("The script has joined")
        self.wait_for_cluster(project.containers.values())
        first = project["rabbit-1"]
        eventually("in sync", lambda: all(len(queue["in_sync"]) == 3 for queue in api(first, "queues")))

    @warren_only
    def test_scripts_form_one_cluster_that_survives_restarts(self):
        project = self.compose("joined").up()
        self.settle(project)
        self.pass_message(project["rabbit-2"], project["rabbit-3"])
        publish(project["rabbit-3"], "orders", b"kept")
        # Each container gets a new address.
        for name in project.services:
            stopped = project.containers.pop(name)
            stopped.stop()
            self.network.remove_host(stopped.host)
            project.start(name)
            self.settle(project)
        project.down()
        self.settle(project.up())
        self.assertEqual(receive(project["rabbit-1"], "orders"), b"kept")
