"""Code that calls the RDS API, tested against the deployment of the session's cluster."""


def test_the_api_describes_the_cluster(sixfold_aws, sixfold_cluster):
    (cluster,) = sixfold_aws.client("rds").describe_db_clusters(DBClusterIdentifier="main")["DBClusters"]
    assert (cluster["Endpoint"], cluster["Port"]) == (sixfold_cluster.host, sixfold_cluster.port)
