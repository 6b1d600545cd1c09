"""Long sequences of `join_cluster` and `reset`, with concurrent commands and crashes."""

import pathlib
import signal
import subprocess
import time

from tests.ctl.members import QUORUM, Members, together
from tests.support.cluster import eventually


class Joining(Members):
    def test_a_cluster_grows_restarts_and_shrinks_to_one_node(self):
        nodes = first, second, third = self.start("first", "second", "third")
        first.publish("early", b"kept", QUORUM)
        join = f"join_cluster {first.name}"
        together(lambda: second.run("stop_app", "reset", f"{join} --ram", "start_app"), lambda: third.run(join))
        self.assertEqual(first.members(), {node.name for node in nodes})
        first.await_replicas("early", 3)
        self.assertIn("already a member", third.ctl("join_cluster", second.name))

        for node in nodes:
            node.ctl("shutdown")
        # A script that repeats the join at every start, while the first node is still down.
        second.spawn()
        eventually("answering", lambda: second.target.run(["rabbitmqctl", "ping"]).returncode == 0)
        second.run("stop_app", join, "start_app")
        third.spawn().wait()
        first.spawn().wait()
        second.ctl("await_online_nodes", "3")

        first.await_replicas("early", 3)
        third.run("stop_app", "force_reset", f"join_cluster {second.name}", "start_app")
        first.await_replicas("early", 3)
        first.run("stop_app", "reset", "start_app")
        second.run("stop_app", "reset", "start_app")
        self.assertEqual([node.members() for node in nodes], [{node.name} for node in nodes])
        self.assertEqual(first.ctl("list_queues"), "")
        self.assertEqual(third.receive("early"), b"kept")

    def test_a_crash_during_a_reset_leaves_a_member_or_an_empty_node(self):
        first, second = self.start("first", "second")
        first.publish("orders", b"kept", QUORUM)
        for share in (None, 0.05, 0.3, 0.5, 0.7, 0.8, 0.9, 0.97):
            second.ctl("join_cluster", first.name)
            first.await_replicas("orders", 2)
            second.ctl("stop_app")
            started = time.monotonic()
            if share is None:
                second.ctl("reset")
                duration = time.monotonic() - started
                second.ctl("start_app")
            else:
                with subprocess.Popen([second.target.programs / "rabbitmqctl", "reset"], env=second.target.environment,
                                      stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
                    time.sleep(duration * share)
                    second.process.kill()
                second.process.wait()
                second.spawn().wait()
            with self.subTest(share):
                is_member = first.name in second.members()
                self.assertEqual(second.name in first.members(), is_member)
                self.assertEqual("orders" in second.ctl("list_queues"), is_member)
        self.assertEqual(first.receive("orders"), b"kept")

    def test_a_reset_is_refused_if_the_remaining_nodes_would_have_no_majority(self):
        first, second, third = self.start("first", "second", "third")
        for node in second, third:
            node.ctl("join_cluster", first.name)
        third.ctl("shutdown")
        second.ctl("stop_app")
        refused = second.target.run(["rabbitmqctl", "reset"])
        self.assertEqual(refused.returncode, 69)
        self.assertIn(f"start or remove {third.name}", refused.stdout + refused.stderr)
        second.ctl("start_app")
        first.publish("orders", b"kept", QUORUM)
        self.assertEqual(second.receive("orders"), b"kept")

    def test_a_pending_join_follows_the_named_node_to_another_cluster(self):
        nodes = first, second, third = self.start("first", "second", "third")
        second.run(f"join_cluster {first.name}", "stop_app", "reset", "start_app")
        third.run("stop_app", f"join_cluster {second.name}")
        second.ctl("join_cluster", first.name)
        third.ctl("start_app")
        self.assertEqual(first.members(), {node.name for node in nodes})


class Discovery(Members):
    def test_resetting_all_nodes_gives_a_new_cluster(self):
        nodes = first, second, third = self.start_listed("a", "b", "c")
        for command in ("reset", "force_reset"):
            first.publish("orders", b"deleted", QUORUM)
            first.await_replicas("orders", 3)
            first.run("stop_app", command)
            # The first seed may then only join, so another node must form the cluster.
            if command == "reset":
                first.ctl("join_cluster", second.name)
            for node in second, third:
                node.run("stop_app", command)
            for node in nodes:
                node.ctl("start_app")
            for node in nodes:
                node.await_cluster(nodes)
            self.assertEqual(first.ctl("list_queues"), "")

    def test_all_nodes_can_be_reset_at_the_same_time(self):
        nodes = self.start_listed("a", "b", "c")
        nodes[0].await_cluster(nodes)
        # The first nodes may restart while the last one is still leaving.
        for _ in range(4):
            together(*(lambda node=node: node.run("stop_app", "reset", "start_app") for node in nodes))
            for node in nodes:
                node.await_cluster(nodes)

    def test_a_node_can_be_reset_right_after_its_only_peer_has_joined(self):
        nodes = self.start_listed("a", "b")
        for node in nodes * 3:
            node.run("stop_app", "reset", "start_app")
        for node in nodes:
            node.await_cluster(nodes)

    def test_reset_nodes_can_give_up_on_a_lost_member(self):
        *nodes, lost = self.start_listed("a", "b", "c")
        nodes[0].await_cluster([*nodes, lost])
        lost.process.kill()
        for node in nodes:
            node.run("stop_app", "force_reset")
        together(*(lambda node=node: node.ctl("start_app") for node in nodes))
        for node in nodes:
            node.await_log(f"may still exist on {lost.name}")
            node.ctl("stop_app")
            (node.data / "cluster.json").unlink()
        for node in nodes:
            node.ctl("start_app")
        nodes[0].await_cluster(nodes)

    def test_new_disks_do_not_elect_a_leader_while_they_catch_up(self):
        """The start of the catalog's log lists both nodes as voters, on behalf of their former disks."""
        nodes = survivor, *replaced = self.start_listed("a", "b", "c")
        survivor.await_cluster(nodes)
        # The leader needs several batches to send this log.
        for number in range(200):
            survivor.ctl("set_global_parameter", "filler", f'"{number:04000}"')
        for node in replaced:
            node.run("stop_app", "reset")
        survivor.ctl("add_vhost", "committed-meanwhile")

        for node in replaced:
            node.process.kill()
            node.process.wait()
        logged = {node: len(node.log()) for node in nodes}

        def pause_after_first_batch(node):
            def written():
                return int(pathlib.Path(f"/proc/{node.process.pid}/io").read_text().split()[3])

            node.spawn()
            deadline = time.monotonic() + 60
            before = None
            while before is None or written() < before + 150_000:
                self.assertLess(time.monotonic(), deadline, f"{node.name} does not join")
                if before is None and f'joining the cluster node="{node.name}"' in survivor.log()[logged[survivor]:]:
                    before = written()
                time.sleep(0.001)
            node.process.send_signal(signal.SIGSTOP)

        together(*(lambda node=node: pause_after_first_batch(node) for node in replaced))
        survivor.process.send_signal(signal.SIGSTOP)
        for node in replaced:
            node.process.send_signal(signal.SIGCONT)
        # Nothing must happen, for many election timeouts.
        time.sleep(15)
        for node in replaced:
            self.assertNotIn("now the catalog leader", node.log()[logged[node]:])

        survivor.process.send_signal(signal.SIGCONT)
        for node in nodes:
            node.wait().await_cluster(nodes)
            self.assertIn("committed-meanwhile", node.ctl("list_vhosts"))
