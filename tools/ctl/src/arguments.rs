//! Parses a command line by the syntax of its command. Options may stand anywhere before `--`.

use std::collections::BTreeMap;

use crate::command::Command;

/// The options of all commands.
pub(crate) const GLOBAL: &str = "[-n|--node=<node>] [-p|--vhost=<vhost>] [-t|--timeout=<seconds>] [-q|--quiet] \
    [-s|--silent] [-l|--longnames] [--formatter=<format>] [--no-table-headers] [--table-headers] \
    [--dry-run] [--enabled-plugins-file=<file>] [--erlang-cookie=<cookie>] [--print-stacktrace]";

/// RabbitMQ's other options of all commands, and why Warren rejects them.
const UNSUPPORTED: [(&str, &str); 4] = [
    ("--printer --file", "redirect the standard output instead"),
    ("--aliases-file --script-name", "use aliases of the shell instead"),
    ("--plugins-dir --rabbitmq-home", "Warren loads no plugins or other code from a directory"),
    ("--data-dir --mnesia-dir", "set RABBITMQ_MNESIA_BASE or RABBITMQ_MNESIA_DIR instead"),
];

fn invalid_option(word: &str) -> String {
    match UNSUPPORTED.iter().find(|(names, _)| names.split(' ').any(|name| name == word.replace('_', "-"))) {
        Some((_, reason)) => format!("The option {word} is not supported: {reason}."),
        None => format!("Invalid option for this command: {word}"),
    }
}

/// An option in a syntax.
struct Declared {
    /// The long name, without dashes.
    name: &'static str,
    /// The placeholder of its value; `None` for a flag.
    value: Option<&'static str>,
}

/// Finds the option that `word` names, such as `-p` or `--vhost`.
fn declared(syntax: &'static str, word: &str) -> Option<Declared> {
    // RabbitMQ accepts underscores in long names.
    let word = word.replace('_', "-");
    syntax.split(' ').map(|item| item.trim_matches(['[', ']'])).find_map(|item| {
        let (names, value) = item.split_once('=').map_or((item, None), |(names, value)| (names, Some(value)));
        let name = names.rsplit('|').next()?.strip_prefix("--")?;
        names.split('|').any(|known| known == word).then_some(Declared { name, value })
    })
}

/// Negative numbers and `-` are arguments.
fn is_option(word: &str) -> bool {
    word.strip_prefix('-').is_some_and(|rest| rest.starts_with(|first: char| !first.is_ascii_digit()))
}

/// Separates the command's name from the other words.
pub(crate) fn split_command(words: &[String]) -> Option<(String, Vec<String>)> {
    let mut index = 0;
    while is_option(words.get(index)?) {
        index += if declared(GLOBAL, &words[index]).is_some_and(|option| option.value.is_some()) { 2 } else { 1 };
    }
    let mut rest = words.to_vec();
    Some((rest.remove(index), rest))
}

/// A command line that matches its command's syntax.
#[derive(Debug, Default)]
pub(crate) struct Arguments {
    /// The name under which the program was started.
    pub(crate) program: &'static str,
    pub(crate) positional: Vec<String>,
    /// By long name. Flags have an empty value.
    options: BTreeMap<&'static str, String>,
}

impl Arguments {
    /// The error is a sentence for the user.
    pub(crate) fn parse(command: &Command, words: &[String]) -> Result<Self, String> {
        let mut parsed = Self::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            if word == "--" {
                parsed.positional.extend(words.by_ref().cloned());
            } else if is_option(word) {
                parsed.add_option(command, word, &mut words)?;
            } else {
                parsed.positional.push(word.clone());
            }
        }
        let mut required = command.syntax.split(' ').filter_map(|item| item.strip_prefix("--")?.split('=').next());
        if let Some(missing) = required.find(|name| !parsed.flag(name)) {
            return Err(format!("The option --{missing} is required."));
        }
        let count = |start| command.syntax.split(' ').filter(|item| item.starts_with(start)).count();
        match parsed.positional.len() {
            given if given < count("<") => Err("Not enough arguments.".to_owned()),
            given if given > count("<") + count("[<") && !command.syntax.contains("...") => {
                Err("Too many arguments.".to_owned())
            }
            _ => Ok(parsed),
        }
    }

    fn add_option(
        &mut self,
        command: &Command,
        word: &str,
        rest: &mut std::slice::Iter<'_, String>,
    ) -> Result<(), String> {
        let (word, attached) = word.split_once('=').map_or((word, None), |(word, value)| (word, Some(value)));
        let option = declared(command.syntax, word).or_else(|| declared(GLOBAL, word));
        let Declared { name, value } = option.ok_or_else(|| invalid_option(word))?;
        let value = match (value, attached) {
            (None, None | Some("true")) => "",
            (None, Some("false")) => {
                self.options.remove(name);
                return Ok(());
            }
            (None, Some(_)) => return Err(format!("The option {word} takes no value.")),
            (Some(placeholder), _) => {
                let value = attached.or_else(|| rest.next().map(String::as_str));
                let value = value.ok_or_else(|| format!("The option {word} needs a value."))?;
                let is_valid = match placeholder {
                    "<integer>" => value.parse::<i64>().is_ok(),
                    "<count>" => value.parse::<u32>().is_ok(),
                    "<seconds>" => value.parse::<u32>().is_ok() || ["infinity", "-1"].contains(&value),
                    _ => true,
                };
                if !is_valid {
                    return Err(format!("Invalid value for {word}: expected {placeholder}, found {value}"));
                }
                value
            }
        };
        self.options.insert(name, value.to_owned());
        Ok(())
    }

    /// The same options for another command, which gets no positional arguments.
    pub(crate) fn for_vhost(&self, vhost: &str) -> Self {
        let mut options = self.options.clone();
        options.insert("vhost", vhost.to_owned());
        Self { program: self.program, positional: Vec::new(), options }
    }

    /// An argument that the syntax requires.
    pub(crate) fn at(&self, index: usize) -> &str {
        self.optional(index).unwrap_or_default()
    }

    pub(crate) fn optional(&self, index: usize) -> Option<&str> {
        self.positional.get(index).map(String::as_str)
    }

    /// The arguments after the first.
    pub(crate) fn tail(&self) -> &[String] {
        self.positional.get(1..).unwrap_or_default()
    }

    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.option(name)?.parse().ok()
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.options.contains_key(name)
    }

    pub(crate) fn vhost(&self) -> &str {
        self.option("vhost").unwrap_or("/")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::command::command;

    fn parse(line: &str) -> Result<Arguments, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let (name, rest) = split_command(&words).unwrap();
        assert_eq!(name, "set");
        Arguments::parse(&command("set <name> [<value>] [--priority=<integer>] [-E|--if-empty]", "", |_| Ok(())), &rest)
    }

    #[test]
    fn options_stand_anywhere_before_two_dashes() {
        let parsed = parse("-q -p set --node=a@b set --priority -3 x --if_empty -- --y").unwrap();
        assert_eq!(parsed.positional, ["x", "--y"]);
        assert_eq!((parsed.vhost(), parsed.option("node"), parsed.number("priority")), ("set", Some("a@b"), Some(-3)));
        assert!(parsed.flag("quiet") && parsed.flag("if-empty") && !parsed.flag("silent"));
        assert_eq!(parse("set - -1 -E --if-empty=false").unwrap().positional, ["-", "-1"]);
        assert!(!parse("set x -E --if-empty=false").unwrap().flag("if-empty"));
    }

    #[test]
    fn a_line_that_breaks_the_syntax_is_rejected() {
        for line in
            ["set", "set a b c", "set a -e", "set a -p", "set a --priority x", "set a -t 1.5", "set a --quiet=3"]
        {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
