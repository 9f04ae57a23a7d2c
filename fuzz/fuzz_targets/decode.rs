//! Feeds arbitrary bytes to the parsers of the agent, of credentials and backups, and of image archives.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    kayak_agent::decode(bytes);
    kayak_backup::decode(bytes);
    kayak_engine::decode(bytes);
});
