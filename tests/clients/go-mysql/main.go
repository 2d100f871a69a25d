// Runs go-mysql's canal package. ../README.md has the arguments.
package main

import (
	"os"
	"strconv"

	"github.com/go-mysql-org/go-mysql/canal"
	"github.com/go-mysql-org/go-mysql/mysql"
	"github.com/go-mysql-org/go-mysql/replication"
)

func main() {
	config := canal.NewDefaultConfig()
	config.Addr = "127.0.0.1:" + os.Args[1]
	config.ServerID = uint32(must(strconv.ParseUint(os.Args[2], 10, 32)))
	config.User = "reader"
	config.Password = "reader"
	config.Flavor = os.Getenv("FLAVOR")
	config.IncludeTableRegex = []string{`shop\..*`}
	config.Dump.ExecutionPath = os.Getenv("MYSQLDUMP")
	config.Dump.Databases = []string{"shop"}
	config.Dump.DiscardErr = false
	client := must(canal.NewCanal(config))
	files := directory(os.Args[3])
	client.SetEventHandler(&handler{files: files})

	start := os.Args[4]
	saved := files.load(checkpoint{GTIDs: os.Args[5]})
	switch {
	case start == "gtid":
		check(client.StartFromGTID(must(mysql.ParseGTIDSet(config.Flavor, saved.GTIDs))))
	case saved.File != "":
		check(client.RunFrom(mysql.Position{Name: saved.File, Pos: saved.Position}))
	case start == "latest":
		check(client.RunFrom(must(client.GetMasterPos())))
	default:
		check(client.Run())
	}
}

type handler struct {
	canal.DummyEventHandler
	files directory
}

func (h *handler) OnRow(event *canal.RowsEvent) error {
	for index, row := range event.Rows {
		if event.Action == canal.UpdateAction && index%2 == 0 {
			continue
		}
		after := map[string]any{}
		for column, value := range row {
			after[event.Table.Columns[column].Name] = value
		}
		h.files.appendRow(after)
	}
	return nil
}

func (h *handler) OnPosSynced(_ *replication.EventHeader, at mysql.Position, set mysql.GTIDSet, _ bool) error {
	current := checkpoint{File: at.Name, Position: at.Pos}
	if set != nil {
		current.GTIDs = set.String()
	}
	h.files.save(current)
	return nil
}
