//! Fuzzes what a clone's donor sends, as it is recorded and as it is played.

#![no_main]

use kingbus_clone::{Player, Recorder, Step, Ticket};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let (mut recorder, mut rest) = (Recorder::default(), bytes);
    while let Ok((len, Step::Send(_) | Step::Acknowledge(_))) = recorder.take(rest) {
        rest = &rest[len..];
    }
    let (mut player, mut sent) = (Player::default(), Vec::<u8>::new());
    player.command(bytes);
    for part in bytes.chunks(61) {
        player.read(part);
        let Ok((packets, _)) = player.packets() else {
            break;
        };
        sent.extend(packets);
        player.keep_alive();
    }
    assert!(bytes.starts_with(&sent));
    Ticket::of_user(bytes);
});
