<form method="post"><input name="username" /> <input name="password" type="password" /> <button>Log in</button></form>
