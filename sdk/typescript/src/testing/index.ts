export { DevCluster, type DevClusterOptions } from './dev-cluster.js';
export { FakeCluster } from './fake-cluster.js';
