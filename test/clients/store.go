package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// store saves the files of a flat directory into a directory of the store, as a node would, and prints their digest.
func store(ctx context.Context, from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	files := map[string]string{}
	for _, entry := range entries {
		content, err := os.ReadFile(filepath.Join(from, entry.Name()))
		if err != nil {
			return err
		}
		files[entry.Name()] = string(content)
	}
	head, err := checkpointstest.Save(ctx, records.Series{Storage: storage.Local(to)}, files)
	if err != nil {
		return err
	}
	fmt.Println(head.Newest().Root)
	return nil
}

// storeHistory replaces the content of a workspace's directory in the store.
func storeHistory(ctx context.Context, encoded, to string) error {
	var history checkpointstest.History
	if err := json.Unmarshal([]byte(encoded), &history); err != nil {
		return err
	}
	_, err := history.Save(ctx, records.Series{Storage: storage.Local(to)})
	return err
}
