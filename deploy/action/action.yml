name: Sixfold clone
description: Create, reset or delete a pull request's clone of a database. See docs/guides/pull-requests.md.

inputs:
  control:
    description: The addresses of the deployment's control planes, separated by commas.
    required: true
  token:
    description: A token from `sixfold tokens create NAME --clones-of SOURCE`. Pass it as a secret.
    required: true
  name:
    description: The clone's name.
    required: true
  command:
    description: "`create` keeps the data of an existing clone, `reset` replaces it, and `delete` deletes the clone."
    default: create
  source:
    description: The cluster to clone. Only `delete` does not need it.
  login:
    description: The existing role that gets a password for this clone. Only `delete` does not need it.
  database:
    description: The database in the URL.
  ttl:
    description: The time to live from this run on, such as `3 days`. The default is the longest that the token allows.

outputs:
  url:
    description: The clone's URL, with the password.
    value: ${{ steps.clone.outputs.url }}
  host:
    description: The host in the URL.
    value: ${{ steps.clone.outputs.host }}
  port:
    description: The port in the URL.
    value: ${{ steps.clone.outputs.port }}
  password:
    description: The password in the URL.
    value: ${{ steps.clone.outputs.password }}
  reused:
    description: "`true` if the clone existed already, and otherwise `false`."
    value: ${{ steps.clone.outputs.reused }}

# Inputs reach the script only through its environment, so no shell interprets them.
# With -I, Python imports nothing from the pull request's files.
runs:
  using: composite
  steps:
    - name: Install Sixfold unless the runner has it
      shell: bash
      run: |
        if ! PATH="$PATH:$RUNNER_TEMP/sixfold/bin" command -v sixfold >/dev/null; then
          python3 -I -m venv "$RUNNER_TEMP/sixfold"
          "$RUNNER_TEMP/sixfold/bin/pip" install --quiet --constraint "$GITHUB_ACTION_PATH/../../requirements.lock" "$GITHUB_ACTION_PATH/../.."
        fi
    - name: Run Sixfold
      id: clone
      shell: bash
      env:
        SIXFOLD_CONTROL: ${{ inputs.control }}
        SIXFOLD_TOKEN: ${{ inputs.token }}
        INPUT_NAME: ${{ inputs.name }}
        INPUT_COMMAND: ${{ inputs.command }}
        INPUT_SOURCE: ${{ inputs.source }}
        INPUT_LOGIN: ${{ inputs.login }}
        INPUT_DATABASE: ${{ inputs.database }}
        INPUT_TTL: ${{ inputs.ttl }}
      run: PATH="$PATH:$RUNNER_TEMP/sixfold/bin" python3 -I "$GITHUB_ACTION_PATH/clone.py"
