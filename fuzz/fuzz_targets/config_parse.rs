//! Parses arbitrary text as a configuration file, command-line arguments and a URL list.
#![no_main]

use detcd_config::url::Url;
use detcd_config::{duration, settings, sources, yaml};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let Ok(text) = std::str::from_utf8(bytes) else { return };

    // Only panics matter, so ignore the results.
    let _ = duration::parse(text);
    drop(Url::parse_list(text));

    let arguments: Vec<String> = text.lines().map(str::to_string).collect();
    drop(sources::parse_args(&arguments));

    if let Ok(given) = yaml::parse(text) {
        drop(settings::Config::new(given));
    }
});
