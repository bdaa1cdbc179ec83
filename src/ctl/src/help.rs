//! Builds the parts of a help page that clap cannot derive.

/// A positional argument's placeholder (`<REQUIRED>` or `[OPTIONAL]`) and description.
pub(crate) type Positional = (&'static str, &'static str);

pub(crate) const KEY: Positional = ("<KEY>", "Key, or the start of a key range");
pub(crate) const RANGE_END: Positional = ("[RANGE_END]", "End of the key range (exclusive)");

/// Returns a help template that documents a command's positional arguments.
///
/// To match etcdctl's error messages and exit codes, most commands collect their arguments in one
/// hidden list and validate it themselves. clap would show that list as optional and repeatable.
pub(crate) fn positionals(arguments: &[Positional]) -> String {
    let names: Vec<&str> = arguments.iter().map(|(name, _)| *name).collect();
    let width = names.iter().map(|name| name.len()).max().unwrap_or(0);

    let mut template = "{about-with-newline}\n{usage-heading} {usage} ".to_string();
    template += &names.join(" ");
    template += "\n\nArguments:\n";
    for (name, description) in arguments {
        template += &format!("  {name:width$}  {description}\n");
    }
    template + "\n{all-args}{after-help}"
}

/// Formats command lines as an "Examples" section.
pub(crate) fn examples(lines: &[&str]) -> String {
    format!("Examples:\n  {}", lines.join("\n  "))
}
