//! Tests that a node with a missing or very stale index joins the cluster before it has finished
//! scanning its log.

use std::fs;

use kingbus_harness::check::assert_same_events;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{disk, wait};

use super::{insert, number, stage};

#[test]
fn slow_node_without_its_index_makes_a_quorum_while_it_reads_its_log() {
    let scratch = Scratch::new("lost-index");
    let (mut cluster, source) = stage(&scratch, 3, |_| {});
    let data = cluster.nodes[0].data();
    let (index, early) = (disk::index(&data), scratch.directory("early"));
    for volume in fs::read_dir(&index).expect("an index").flatten() {
        fs::copy(volume.path(), early.join(volume.file_name())).expect("copied");
    }
    // A segment takes all pending entries, so the number of segments cannot be predicted from the
    // bytes written.
    while disk::segments(&data).len() < 6 {
        source.run(&["UPDATE load_.big SET id = id + 1"]);
        cluster.wait_executed(&source.executed());
    }
    insert(&cluster, &source, 11);
    cluster.nodes[2].stop();

    for (mark, left) in [(12, None), (13, Some(early))] {
        cluster.nodes[0].stop();
        fs::remove_dir_all(&index).expect("an index");
        if let Some(left) = left {
            fs::rename(left, &index).expect("moved");
        }
        // Opening a FIFO blocks, so the scan cannot get past this segment until it is restored.
        let (segment, aside) = (disk::segments(&data).remove(2), data.join("aside"));
        fs::rename(&segment, &aside).expect("moved");
        let pipe = rustix::fs::mkfifoat(rustix::fs::CWD, &segment, rustix::fs::Mode::RWXU);
        pipe.expect("a pipe");
        cluster.nodes[0].start();

        insert(&cluster, &source, mark);
        let node = &cluster.nodes[0];
        assert!(!node.serves());
        let (text, _) = node.command(&["status"], None);
        assert!(text.contains("segments remaining"), "{text}");
        let (text, done) = node.command(&["binlogs"], None);
        assert!(!done && text.contains("is being rebuilt"), "{text}");

        // As the only other voter, the node receives leadership and transfers it back.
        let term = number(node, "/term");
        wait::until("leadership has moved there and back", || {
            let other = &cluster.nodes[1];
            let has_led = number(other, "/term") >= term + 2;
            // A transfer that is too slow can end in another term of the same leader.
            if !has_led && other.text("/role")? == "leader" {
                other.command(&["leader", "transfer"], None);
            }
            (has_led && other.text("/role")? == "leader").then_some(())
        });

        let pipe = data.join("pipe");
        fs::hard_link(&segment, &pipe).expect("another name");
        fs::rename(&aside, &segment).expect("moved");
        let other_end = fs::File::options().read(true).write(true).open(&pipe);
        wait::until("it serves", || node.serves().then_some(()));
        drop(other_end.expect("opened"));
        fs::remove_file(pipe).expect("deleted");
        let (text, done) = node.command(&["verify"], None);
        assert!(done, "{text}");
    }
    cluster.start_all();
    cluster.wait_serving();
    cluster.wait_executed(&source.executed());
    assert_same_events(&scratch, &source, &cluster);
}
