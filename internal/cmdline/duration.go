package cmdline

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/xhit/go-str2duration/v2"
)

// AcceptDays lets the duration flags of cmd and its subcommands take days, weeks and blanks, as in "1d 12h". Call it
// after CheckFlag, so that a check gets what time.ParseDuration accepts.
func AcceptDays(cmd *cobra.Command) {
	cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		if flag.Value.Type() == "duration" {
			flag.Value = durationValue{flag.Value}
			if flag.DefValue == "0s" {
				flag.DefValue = "0" // otherwise pflag's help would show it, because the value is no longer of its own type
			}
		}
	})
	for _, sub := range cmd.Commands() {
		AcceptDays(sub)
	}
}

type durationValue struct{ pflag.Value }

func (v durationValue) Set(text string) error {
	text = strings.Join(strings.Fields(text), "")
	d, err := str2duration.ParseDuration(text)
	if err == nil {
		return v.Value.Set(d.String())
	}
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		return fmt.Errorf("the unit is missing: write %[1]ss, %[1]sm, %[1]sh or %[1]sd", text)
	}
	return errors.New("not a duration: use the units s, m, h, d and w, as in 90s or 1d12h")
}
