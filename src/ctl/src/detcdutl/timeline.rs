//! `detcdutl timeline`: tells from the members' flight recordings what happened to a cluster, and
//! draws it as a page.

use clap::{Arg, ArgMatches, Command, value_parser};
use detcd_env::real_disk::RealDisk;
use detcd_timeline::fold::fold;
use detcd_timeline::page::page;
use detcd_timeline::recording::merge::merge;
use detcd_timeline::recording::read;
use detcd_timeline::recording::trouble::{Cast, troubles};
use detcd_timeline::story::story;
use std::io::{self, Write};
use std::path::PathBuf;

/// The command-line definition of `timeline`.
pub fn command() -> Command {
    let path = |name: &'static str| Arg::new(name).value_parser(value_parser!(PathBuf));
    Command::new("timeline")
        .about("Shows who led, and what went wrong, from the flight recordings of members")
        .long_about(
            "Shows who led, which members were down and whose disk was slow, from the flight \
             recordings of members. The members may run. Times are UTC, written as in the \
             members' logs. The recordings of some members are enough, because each one also \
             tells what its member saw of the others.",
        )
        .arg(
            path("recording")
                .value_name("DIR|FILE")
                .num_args(1..)
                .required(true)
                .help("Data directories, copies of their flight directories, or files of those"),
        )
        .arg(
            path("page")
                .long("page")
                .value_name("FILE")
                .help("Also draws an HTML page, a single file for any browser"),
        )
}

/// Prints the story of the recordings, and writes their page if one is wanted.
///
/// # Errors
/// The file that can't be read or written, with the reason.
pub fn tell(args: &ArgMatches) -> Result<(), String> {
    let paths = args.get_many::<PathBuf>("recording").expect("it is required");
    let recordings = read(&RealDisk::default(), &paths.cloned().collect::<Vec<_>>())?;
    let cast = Cast::of(&recordings);
    let timeline = fold(&merge(&recordings, &cast, &troubles(&recordings, &cast)));
    let mut text = story(&timeline);
    if let Some(path) = args.get_one::<PathBuf>("page") {
        let shown = path.display();
        std::fs::write(path, page(&timeline)).map_err(|error| format!("{shown}: {error}"))?;
        text.push_str(&format!("page: {shown}\n"));
    }
    match io::stdout().lock().write_all(text.as_bytes()) {
        // The reader of the output has closed it.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        printed => printed.map_err(|error| format!("cannot print: {error}")),
    }
}
