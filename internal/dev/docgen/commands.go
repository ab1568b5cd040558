package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

func cliPage(root *cobra.Command) string {
	var b strings.Builder
	b.WriteString("# Command line\n\n")
	fmt.Fprintf(&b, generated, "internal/cli")
	b.WriteString(root.Short + ". The same binary works as the\nkubectl plugin " + code("kubectl node-mounts") + " " +
		"([setup](../operations/install.md#as-a-kubectl-plugin)).\nFailures print an `error:` line and, where possible, a `hint:` line with what to do.\n\n")
	b.WriteString("On a terminal, a command that waits or transfers files shows its progress on standard error, unless its output is piped.\n\n")
	groups := commandGroups(root)
	table(&b, "Task", "Commands")
	for _, group := range groups {
		var links []string
		for _, cmd := range group.commands {
			links = append(links, headingLink(code(cmd.Name()), cmd.Name()))
		}
		row(&b, group.title, strings.Join(links, ", "))
	}
	b.WriteString("\n")
	table(&b, "Exit status", "Meaning")
	row(&b, fmt.Sprint(cmdline.ExitOK), "success; with --wait, all mounts are in the desired state")
	row(&b, fmt.Sprint(cmdline.ExitError), "an error, or at least one mount is not in the desired state")
	row(&b, fmt.Sprint(cmdline.ExitUsage), "invalid command line")
	row(&b, fmt.Sprint(cmdline.ExitCheckFailed), "a check failed")
	row(&b, fmt.Sprint(cmdline.ExitTimeout), "timed out waiting for a final status")
	for _, group := range groups {
		group.write(&b)
	}
	return b.String()
}

// commandGroup contains the commands for one task.
type commandGroup struct {
	title    string
	commands []*cobra.Command
}

// commandGroups returns the groups in the order of the help. The last one contains the commands without a group.
func commandGroups(root *cobra.Command) []commandGroup {
	var groups []commandGroup
	for _, group := range slices.Concat(root.Groups(), []*cobra.Group{{Title: "Additional commands"}}) {
		commands := slices.DeleteFunc(visibleCommands(root), func(cmd *cobra.Command) bool { return cmd.GroupID != group.ID })
		groups = append(groups, commandGroup{strings.TrimSuffix(group.Title, ":"), commands})
	}
	return groups
}

func (g commandGroup) write(b *strings.Builder) {
	fmt.Fprintf(b, "\n## %s\n\n", g.title)
	table(b, "Command", "Description")
	for _, cmd := range g.commands {
		row(b, headingLink(code(cmd.Name()), cmd.Name()), cmd.Short)
	}
	for _, cmd := range g.commands {
		section(b, cmd)
		if cmd.Name() != "completion" { // cobra's, with a long text for each shell
			for _, sub := range visibleCommands(cmd) {
				section(b, sub)
			}
		}
	}
}

// visibleCommands returns root's subcommands, except hidden ones and help.
func visibleCommands(root *cobra.Command) []*cobra.Command {
	var cmds []*cobra.Command
	for _, c := range root.Commands() {
		if !c.Hidden && c.Name() != "help" {
			cmds = append(cmds, c)
		}
	}
	return cmds
}

func section(b *strings.Builder, cmd *cobra.Command) {
	title := strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
	fmt.Fprintf(b, "\n### %s\n\n```\n%s\n```\n\n", title, cmd.UseLine())
	description := cmd.Long
	if description == "" {
		description = cmd.Short + "."
	}
	b.WriteString(strings.TrimSpace(description) + "\n")
	if cmd.Example != "" {
		b.WriteString("\n```sh\n" + unindented(cmd.Example) + "\n```\n")
	}
	flagTable(b, cmd.NonInheritedFlags())
}

// flagTable writes a table of flags, if there are any. As in pflag, a backquoted word in a flag's
// usage names its value.
func flagTable(b *strings.Builder, flags *pflag.FlagSet) {
	if !flags.HasAvailableFlags() {
		return
	}
	b.WriteString("\n")
	table(b, "Flag", "Value", "Default", "Description")
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		name, value := code("--"+f.Name), "—"
		if f.Shorthand != "" {
			name = code("-"+f.Shorthand) + ", " + name
		}
		kind, description := f.Value.Type(), f.Usage
		if strings.Contains(description, "`") {
			kind, description = pflag.UnquoteUsage(f)
		}
		if kind == "bool" {
			kind = "—"
		} else if f.DefValue != "" {
			value = code(f.DefValue)
		}
		row(b, name, kind, value, description)
	})
}

// flagsPage returns the reference page of the programs other than the CLI.
func flagsPage(programs ...*cobra.Command) string {
	var b strings.Builder
	b.WriteString("# Flags of the components\n\n")
	fmt.Fprintf(&b, generated, "each program's command")
	b.WriteString("These programs run in the cluster or in a sandbox. For `node-mounts` itself, see [Command line](cli.md).\n")
	for _, cmd := range programs {
		fmt.Fprintf(&b, "\n## %s\n\n%s\n", cmd.Name(), strings.TrimSpace(cmd.Long))
		flagTable(&b, cmd.NonInheritedFlags())
		for _, sub := range visibleCommands(cmd) {
			section(&b, sub)
		}
	}
	return b.String()
}

func unindented(text string) string {
	var lines []string
	for line := range strings.Lines(text) {
		lines = append(lines, strings.TrimSpace(line))
	}
	return strings.Join(lines, "\n")
}
