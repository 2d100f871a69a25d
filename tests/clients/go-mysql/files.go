package main

import (
	"encoding/json"
	"log"
	"os"
	"path/filepath"
)

// A directory holds the rows and the checkpoint, which go-mysql leaves to the application.
type directory string

type checkpoint struct {
	File     string
	Position uint32
	GTIDs    string
}

func (d directory) path(name string) string {
	return filepath.Join(string(d), name)
}

func (d directory) load(initial checkpoint) (saved checkpoint) {
	text, err := os.ReadFile(d.path("checkpoint"))
	if os.IsNotExist(err) {
		return initial
	}
	check(json.Unmarshal(must(text, err), &saved))
	return saved
}

func (d directory) save(current checkpoint) {
	check(os.WriteFile(d.path("checkpoint.new"), must(json.Marshal(current)), 0o644))
	check(os.Rename(d.path("checkpoint.new"), d.path("checkpoint")))
}

func (d directory) appendRow(after map[string]any) {
	file := must(os.OpenFile(d.path("rows"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644))
	check(json.NewEncoder(file).Encode(map[string]any{"after": after}))
	check(file.Close())
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
