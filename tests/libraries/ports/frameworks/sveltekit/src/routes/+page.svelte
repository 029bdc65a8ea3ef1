<script>
  import { enhance } from '$app/forms';

  let { data } = $props();
</script>

<h1>Edition one</h1>
<p>Hello, {data.user}. {data.saved}</p>
<form method="post" action="?/save" enctype="multipart/form-data" use:enhance>
  <input name="text" /> <input name="file" type="file" /> <button>Save</button>
</form>
<form method="post" action="?/logout"><button>Log out</button></form>
