export { DevCluster, type DevClusterOptions } from './dev-cluster.js';
export { FakeCluster, type FakeTimer } from './fake-cluster.js';
