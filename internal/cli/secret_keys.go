package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// keysTarget is the suggested target of a Secret to mount, and the end of its default name.
const keysTarget = "keys"

// keyFlags holds the flags that give the keys of a Secret to mount.
type keyFlags struct {
	files   []string // [KEY=]FILE
	envFile string
}

// readKeys returns the Secret data for the kind secret. Its errors quote neither content nor arguments,
// because a user may have passed a value in place of a file.
func (k *keyFlags) readKeys(cmd *cobra.Command, _ string) (map[string][]byte, error) {
	data, err := k.readEnvFile(cmd)
	if err != nil {
		return nil, fmt.Errorf("--from-env-file: %w", err)
	}
	stdinUsed := k.envFile == "-"
	for i, arg := range k.files {
		key, file, hasKey := strings.Cut(arg, "=")
		if !hasKey {
			key, file = filepath.Base(arg), arg
		}
		if file == "-" && (!hasKey || stdinUsed) {
			return nil, cmdline.Usage(errors.New("standard input can be read once, and --from-file needs a key for it: pass KEY=-"), "")
		}
		stdinUsed = stdinUsed || file == "-"
		value, err := readKeyFile(cmd, file)
		if err == nil {
			err = addKey(data, key, value)
		}
		if err != nil {
			return nil, fmt.Errorf("--from-file number %d: %w", i+1, err)
		}
	}
	if len(data) == 0 {
		return nil, errors.New("--from-env-file has no KEY=VALUE line")
	}
	return data, nil
}

// readEnvFile parses lines as kubectl does: the value is the rest of the line, with any quotes.
func (k *keyFlags) readEnvFile(cmd *cobra.Command) (map[string][]byte, error) {
	data := map[string][]byte{}
	if k.envFile == "" {
		return data, nil
	}
	text, err := readKeyFile(cmd, k.envFile)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Split(strings.TrimPrefix(string(text), "\uFEFF"), "\n") {
		line = strings.TrimLeft(strings.TrimSuffix(line, "\r"), " \t")
		if line == "" || line[0] == '#' {
			continue
		}
		key, value, ok := strings.Cut(line, "=")
		if !ok {
			return nil, fmt.Errorf("line %d is not KEY=VALUE", i+1)
		}
		if err := addKey(data, key, []byte(value)); err != nil {
			return nil, fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	return data, nil
}

func readKeyFile(cmd *cobra.Command, file string) ([]byte, error) {
	text, err := readInput(cmd.InOrStdin(), file, corev1.MaxSecretSize, "")
	if errors.Is(err, errTooLarge) {
		return nil, errors.New("the file is larger than 1 MiB, the limit of a Secret")
	}
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, fmt.Errorf("cannot read the file: %w", pathErr.Err)
	}
	return text, err
}

func addKey(data map[string][]byte, key string, value []byte) error {
	if len(validation.IsConfigMapKey(key)) > 0 {
		return errors.New("the key is invalid: use letters, digits, '-', '_' and '.'")
	}
	if _, exists := data[key]; exists {
		return fmt.Errorf("the key %s is given twice", key)
	}
	data[key] = value
	return nil
}
