package cli

import (
	"encoding/json"
	"errors"
	"io"

	"github.com/spf13/cobra"
)

// withJSON adds --json to a command that changes or checks something. Instead of its text, the command then prints one object,
// also after a failure. The object has the keys "ok" and "error", and those of app.result.
func (a *app) withJSON(cmd *cobra.Command) *cobra.Command {
	asJSON := cmd.Flags().Bool("json", false, "print the result as JSON, also after a failure")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !*asJSON {
			return run(cmd, args)
		}
		out := a.out
		a.out = io.Discard
		failure := run(cmd, args)
		a.out = out
		return errors.Join(failure, printResultAsJSON(out, a.result, failure))
	}
	return cmd
}

func printResultAsJSON(w io.Writer, result any, failure error) error {
	object := map[string]any{"ok": failure == nil}
	if failure != nil {
		object["error"] = failure.Error()
	}
	if result != nil {
		encoded, err := json.Marshal(result)
		if err == nil {
			err = json.Unmarshal(encoded, &object)
		}
		if err != nil {
			return err
		}
	}
	return printJSON(w, object, indented)
}

// jsonLayout is the indentation of one level.
type jsonLayout string

const (
	indented jsonLayout = "  "
	oneLine  jsonLayout = ""
)

// printJSON prints the output of --json. It leaves the characters of HTML unescaped, because masks and remedies contain them.
func printJSON(w io.Writer, value any, layout jsonLayout) error {
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", string(layout))
	return encoder.Encode(value)
}
