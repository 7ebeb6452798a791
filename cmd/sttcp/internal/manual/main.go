// Command manual writes the manual pages and the shell completions of sttcp. It is a separate program, so that the gateway does not contain
// a Markdown converter.
//
//	manual SHARE DOCUMENTS
//
// It writes below the folder SHARE, such as /usr/share. The pages name DOCUMENTS as the folder of the
// installed documents. SOURCE_DATE_EPOCH sets their date.
package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"

	"sttcp/cmd/sttcp/internal/cli"
)

// filesSection ends the description of every page. It is Markdown; %[1]s is the folder of the documents.
const filesSection = `

# FILES
/etc/sttcp/sttcp.yaml
: The configuration. %[1]s/CONFIGURATION.md describes every key.

/etc/sttcp/sttcp.d/\*.yaml
: Optional files that add services to the configuration.

/etc/sttcp/sttcp.env
: Optional variables that override keys of the configuration, such as STTCP_NODE_NAME=g1.

/run/sttcp
: The admin socket, and what the next daemon needs to continue the connections.

/var/lib/sttcp
: What must survive a power loss: the list of stale servers, and the votes of a cluster.

%[1]s
: The reference, recipes, troubleshooting and examples.
`

// literal escapes the characters of a help text that Markdown would interpret.
var literal = strings.NewReplacer(`\`, `\\`, "*", `\*`, "_", `\_`, "<", `\<`, "[", `\[`, "`", "\\`")

func main() {
	log.SetFlags(0)
	if len(os.Args) != 3 {
		log.Fatal("usage: manual SHARE DOCUMENTS")
	}
	if err := writeAll(os.Args[1], os.Args[2]); err != nil {
		log.Fatal("manual: ", err)
	}
}

func writeAll(share, documents string) error {
	root := cli.Commands()
	completions := map[string]func(io.Writer) error{
		"bash-completion/completions/sttcp":    func(w io.Writer) error { return root.GenBashCompletionV2(w, true) },
		"fish/vendor_completions.d/sttcp.fish": func(w io.Writer) error { return root.GenFishCompletion(w, true) },
		"zsh/vendor-completions/_sttcp":        root.GenZshCompletion,
	}
	for path, generate := range completions {
		if err := write(filepath.Join(share, path), generate); err != nil {
			return err
		}
	}
	return writePages(root, filepath.Join(share, "man/man8"), documents)
}

// writePages writes a page for cmd, and one for each command below it.
func writePages(cmd *cobra.Command, folder, documents string) error {
	var description strings.Builder
	description.WriteString(literal.Replace(cmp.Or(cmd.Long, cmd.Short+".")))
	for _, sub := range cmd.Commands() {
		if !sub.IsAvailableCommand() {
			continue
		}
		description.WriteString(definition(sub.CommandPath(), sub.Short))
		if err := writePages(sub, folder, documents); err != nil {
			return err
		}
	}
	cmd.InitDefaultHelpFlag()
	cmd.Use += " [flags]" // cobra adds this only for visible flags
	cmd.Long = description.String() + takeOptions(cmd.Flags()) + fmt.Sprintf(filesSection, documents)
	cmd.DisableAutoGenTag = true
	name := strings.ReplaceAll(cmd.CommandPath(), " ", "-") + ".8"
	return write(filepath.Join(folder, name), func(w io.Writer) error {
		return doc.GenMan(cmd, &doc.GenManHeader{Section: "8", Source: "sttcp", Manual: "ST-TCP gateway"}, w)
	})
}

// takeOptions returns the section about flags and hides them from cobra, whose own section runs each flag into its text.
func takeOptions(flags *pflag.FlagSet) string {
	section := "\n\n# OPTIONS"
	flags.VisitAll(func(flag *pflag.Flag) {
		if flag.Hidden {
			return
		}
		alone := pflag.NewFlagSet("", pflag.ContinueOnError)
		alone.AddFlag(flag)
		term, text, _ := strings.Cut(strings.TrimSpace(cli.FlagUsages(alone, 0)), "  ")
		section += definition(term, strings.TrimSpace(text))
		flag.Hidden = true
	})
	return section
}

// definition returns an item of a definition list in Markdown.
func definition(term, text string) string {
	return fmt.Sprintf("\n\n**%s**\n: %s", literal.Replace(term), literal.Replace(text))
}

// write creates a file, and its folders, with the output of generate.
func write(path string, generate func(io.Writer) error) error {
	var content bytes.Buffer
	if err := generate(&content); err != nil {
		return fmt.Errorf("generate %s: %w", path, err)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, content.Bytes(), 0o644)
}
