// The tests that share one LocalCluster. Run them with host/clients/test.
import "./local/values.js";
import "./local/released-programs.js";
import "./local/tasks.js";
import "./local/merging.js";
import "./local/leader.js";
import "./local/quotas.js";
import "./local/api-versions.js";
import "./local/current-node.js";
import "./local/coordination.js";
import "./local/handlers.js";
import "./local/workflows.js";
import "./local/workflow-failures.js";
import "./local/blob-outages.js";
import "./local/testing.js";
