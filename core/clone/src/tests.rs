//! Tests the recorder and the player with conversations that real donors have had.

use super::wire::{EXECUTE, INIT, Response, packet};
use super::*;

/// Each has the donor's packets, with the data of the files cut short.
const CONVERSATIONS: [&[u8]; 3] = [
    include_bytes!("../../../corpus/clones/8.0.33.clone"),
    include_bytes!("../../../corpus/clones/8.4.2.clone"),
    include_bytes!("../../../corpus/clones/9.7.4.clone"),
];

/// Returns the recording and the steps, if the donor's bytes arrive in parts of this size.
fn record(donor: &[u8], part_bytes: usize) -> Result<(Vec<u8>, Vec<Step>), CloneError> {
    let mut recorder = Recorder::default();
    let (mut stored, mut received, mut steps) = (0, 0, Vec::new());
    while steps.last() != Some(&Step::Done) {
        let (len, step) = recorder.take(&donor[stored..received])?;
        stored += len;
        match step {
            Step::Receive if received == donor.len() => return Err(CloneError::Truncated),
            Step::Receive => received = donor.len().min(received + part_bytes),
            step => steps.push(step),
        }
    }
    Ok((donor[..stored].to_vec(), steps))
}

#[test]
fn recording_is_whole_however_the_bytes_arrive() {
    for donor in CONVERSATIONS {
        let (recording, steps) = record(donor, 7).expect("it is whole");
        assert_eq!(recording, donor);
        assert_eq!(steps[0], Step::Send(vec![EXECUTE]));
        // The copies of the files, of the changed pages and of the redo log end with one each.
        assert!(
            steps
                .iter()
                .filter(|step| matches!(step, Step::Acknowledge(_)))
                .count()
                >= 3
        );
        assert_eq!(record(donor, donor.len()), Ok((recording, steps)));
        assert_eq!(
            record(&donor[..donor.len() - 1], 100),
            Err(CloneError::Truncated)
        );
    }
}

#[test]
fn donors_error_and_an_unknown_version_end_a_recording() {
    let error = record(&error_packet("too many clones"), 3).expect_err("it has failed");
    assert_eq!(
        error.to_string(),
        "The donor reports error 1105: too many clones"
    );
    let newer = record(&packet(&[1, 3, 1, 0, 0]), 3);
    assert!(matches!(
        newer,
        Err(CloneError::UnknownVersion { version: 0x103, .. })
    ));
}

#[test]
fn recipient_gets_the_recording_and_can_be_kept_waiting_anywhere() {
    for recording in CONVERSATIONS {
        let (mut player, mut parts) = (Player::default(), recording.chunks(11));
        let mut sent = Vec::<u8>::new();
        for command in [INIT, EXECUTE] {
            assert_eq!(player.command(&[command]), Turn::Play);
            loop {
                let (mut packets, is_last) = player.packets().expect("it is valid");
                sent.extend(packets);
                while let Some((response, len)) = Response::first_in(packets).expect("it is valid")
                {
                    packets = &packets[len..];
                    assert!(!packets.is_empty() || !matches!(response, Response::Descriptor));
                }
                assert!(packets.is_empty());
                if is_last {
                    break;
                }
                player.read(parts.next().expect("the recording is whole"));
            }
            assert!(!player.keep_alive().is_empty());
        }
        assert_eq!(sent, recording);
        assert!(matches!(player.command(&[EXECUTE]), Turn::Close(_)));
    }
}

#[test]
fn ticket_names_one_backup_for_an_hour() {
    let issued = Ticket::new("backup-1", 1_000_000);
    let ticket = Ticket::of_user(issued.user().as_bytes()).expect("it is one");
    assert!(ticket.is_for("backup-1") && !ticket.is_for("backup-2"));
    assert!(!ticket.has_expired(1_003_500) && ticket.has_expired(1_003_700));
    assert_ne!(ticket.password(&[1; 32]), ticket.password(&[2; 32]));
    assert_ne!(
        ticket.password(&[1; 32]),
        Ticket::new("backup-1", 2_000_000).password(&[1; 32])
    );
    assert_eq!(Ticket::of_user(b"~admin"), None);
    assert_eq!(issued.user().len() + 1 + Ticket::STREAM_NAME_MAX, 32);
}
