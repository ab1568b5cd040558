// Command image assembles a container image from layer tarballs and a config file, without Docker:
//
//	image -t NAME:TAG -o OUT.tar -arch amd64 -epoch SECONDS -config CONFIG.json LAYER.tar[.gz]...
//
// CONFIG.json is the "config" object of the OCI image specification; ${NAME} in it expands to an
// environment variable. The same inputs produce the same archive, byte for byte.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"time"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	flags := flag.NewFlagSet("image", flag.ExitOnError)
	name := flags.String("t", "", "`NAME:TAG` of the image, including the registry")
	out := flags.String("o", "", "the archive to write")
	arch := flags.String("arch", "amd64", "architecture of the image")
	epoch := flags.Int64("epoch", 0, "creation time of the image, in Unix `seconds`")
	configFile := flags.String("config", "", "JSON `file` with Env, Entrypoint, Labels and so on")
	_ = flags.Parse(args) // exits on error
	if *name == "" || *out == "" || *configFile == "" || flags.NArg() == 0 {
		return errors.New("-t, -o, -config and at least one layer are required")
	}
	config, err := readConfig(*configFile)
	if err != nil {
		return err
	}
	img, err := build(flags.Args(), config, *arch, time.Unix(*epoch, 0).UTC())
	if err != nil {
		return err
	}
	digest, err := img.Digest()
	if err != nil {
		return err
	}
	if err := writeArchive(*out, *name, *arch, img); err != nil {
		return fmt.Errorf("write %s: %w", *out, err)
	}
	fmt.Printf("image   %s (linux/%s)\ndigest  %s\nfile    %s\n", *name, *arch, digest, *out)
	return nil
}
