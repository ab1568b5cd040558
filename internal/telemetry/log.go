package telemetry

import (
	"errors"
	"io"
	"log/slog"
	"strings"
)

// NewLogger returns a logger that writes JSON lines to w. level is the minimum level: debug, info,
// warn or error, case-insensitive.
func NewLogger(w io.Writer, level string) (*slog.Logger, error) {
	from, err := parseLevel(level)
	if err != nil {
		return nil, err
	}
	return slog.New(slog.NewJSONHandler(w, &slog.HandlerOptions{Level: from})), nil
}

// CheckLevel returns an error if NewLogger would reject level.
func CheckLevel(level string) error {
	_, err := parseLevel(level)
	return err
}

func parseLevel(level string) (slog.Level, error) {
	for _, l := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError} {
		if strings.EqualFold(level, l.String()) {
			return l, nil
		}
	}
	return 0, errors.New("want the log level debug, info, warn or error")
}
